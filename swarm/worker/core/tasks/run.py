"""Build a runtime driver's input from a task, its service spec and its node."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass
from typing import Literal

from swarm import api
from swarm.model.containers import templated_values
from swarm.model.images.login import login_for
from swarm.model.images.reference import is_demo
from swarm.model.networks.networks import (
    LOCALHOST,
    overlay_networks_of,
    predefined_network_of,
)
from swarm.model.networks.ports import address_of
from swarm.model.nodes.host_access import missing_access, needed_access
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.model.services.containers import (
    compose_container_name,
    container_id_of_task,
    default_hostname_of,
    is_container,
    swarm_labels,
)
from swarm.model.services.defaults import stop_grace_s
from swarm.model.services.placeholders import Values, expand_container, placeholder_values
from swarm.model.services.tasks import container_name_of
from swarm.model.volumes import has_scratch_volumes
from swarm.worker.core.network.facts import DNS_ADDRESS
from swarm.worker.core.tasks.secrets_configs import Dependencies, task_files
from swarm.worker.runtime.driver import (
    NODE_LABEL,
    Port,
    RuntimeRefused,
    RunVolume,
    TaskNetwork,
    TaskRun,
)

_PROTOCOL_NAMES: dict[int, Literal["tcp", "udp", "sctp"]] = {
    api.PROTOCOL_TCP: "tcp",
    api.PROTOCOL_UDP: "udp",
    api.PROTOCOL_SCTP: "sctp",
}
_PROTOCOLS: dict[str, api.Protocol.ValueType] = {
    "tcp": api.PROTOCOL_TCP,
    "udp": api.PROTOCOL_UDP,
    "sctp": api.PROTOCOL_SCTP,
}


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """The node properties that decide whether and how a task can run."""

    id: str
    hostname: str = ""
    architecture: str = ""
    os: str = ""
    # True if the node connects its tasks to a router, which gives them networks and DNS.
    has_router: bool = False
    # The kinds of host access that `swarmd --allow` permits, such as "privileged".
    allowed: tuple[str, ...] = ()
    # This says how the node connects its tasks if it has no router.
    fallback: api.NetworkFallback.ValueType = api.NETWORK_FALLBACK_SKIP_DEFAULT
    runtime: str = ""


def published_ports(spec: api.ServiceSpec) -> list[tuple[Port, int | None, str]]:
    """Return (target port, host port, listen address) for each socket that a task may need.

    For ingress ports, the host port is None. Only this machine's ingress proxies connect to such a
    socket, so any free port of loopback will do. An empty listen address means the node's default.
    """
    ports: dict[tuple[Port, int | None, str], None] = {}
    for config in spec.endpoint.ports:
        port = _target_of(config)
        if config.publish_mode == api.PUBLISH_MODE_HOST:
            ports[port, config.published_port, address_of(config)] = None
        else:
            ports[port, None, LOCALHOST] = None
    return list(ports)


def _target_of(config: api.PortConfig) -> Port:
    return Port(config.target_port, _PROTOCOL_NAMES[config.protocol])


def why_forbidden(spec: api.ServiceSpec, node: NodeFacts) -> str:
    """Return an error if the task needs host access that the node doesn't allow, or else ""."""
    if spec.confined and node.runtime == PROCESS_RUNTIME:
        return (
            "This node can't run a deployer's task, because its runtime process confines nothing."
        )
    missing = missing_access(needed_access(spec.task), node.allowed)
    return missing and f"This node doesn't allow {missing}. Start swarmd with `--allow {missing}`."


def protocol_number(port: Port) -> api.Protocol.ValueType:
    return _PROTOCOLS[port.protocol]


def task_run(
    task: api.Task,
    spec: api.ServiceSpec,
    node: NodeFacts,
    dependencies: Dependencies | None = None,
    networks: tuple[TaskNetwork, ...] = (),
    volumes: tuple[RunVolume, ...] = (),
) -> TaskRun:
    """Return everything that a runtime driver needs to run the task.

    Raise RuntimeRefused if a template can't be expanded or yields an invalid value, if a secret or
    config is missing, or if the node has lost its router since the task was assigned.
    """
    has_no_link = node.fallback == api.NETWORK_FALLBACK_NONE and not predefined_network_of(
        spec.task
    )
    if (task.addresses or has_no_link) and not networks:
        raise RuntimeRefused(
            "This node can no longer connect tasks to networks. `swarmctl node inspect` says why.",
            "networks",
        )
    container = deepcopy(spec.task.container)
    dependencies = dependencies or Dependencies()
    platform = api.Platform(architecture=node.architecture, os=node.os)
    values = placeholder_values(task, spec, node.id, node.hostname, platform)
    try:
        _expand_templates(container, values)
    except ValueError as error:
        raise RuntimeRefused(str(error), "template") from None
    files = task_files(container, dependencies, values, container.env)
    container.env.extend(_generic_env(task) + _demo_env(task, container, node))
    container.labels.update(task_labels(task, node.id))
    container.stop_grace_period_ns = int(stop_grace_s(spec) * 1e9)
    if networks:
        _use_router_dns(container.dns)
    return TaskRun(
        task_id=task.id,
        name=container_name_of(task),
        container=container,
        container_id=container_id_of_task(task, spec),
        default_hostname=default_hostname_of(task, spec),
        files_id=container_id_of_task(task, spec) if is_container(spec) else task.files_id,
        resources=spec.task.resources,
        log_driver=spec.task.log_driver,
        files=files,
        ports=tuple(dict.fromkeys(port for port, _, _ in published_ports(spec))),
        registry_auth=dependencies.logins.get(login_for(task.service_id, spec).id, ""),
        volumes=volumes,
        has_scratch_volumes=has_scratch_volumes(spec),
        required_paths=dict(task.required_paths),
        networks=networks,
        engine_networks=_engine_networks(task, spec, node),
        predefined_network=predefined_network_of(spec.task),
        is_confined=spec.confined,
    )


def _engine_networks(
    task: api.Task, spec: api.ServiceSpec, node: NodeFacts
) -> tuple[api.NetworkReference, ...]:
    """Return the task's networks in the engine, with the names that a router's DNS would serve."""
    if node.fallback != api.NETWORK_FALLBACK_ENGINE_NETWORKS:
        return ()
    networks = tuple(map(deepcopy, overlay_networks_of(spec.task)))
    for network in networks:
        names = [task.service_name, *network.aliases]
        names += [*(f"tasks.{name}" for name in names), compose_container_name(spec, task.slot)]
        network.aliases[:] = dict.fromkeys(filter(None, names))
    return networks


def _expand_templates(container: api.ContainerSpec, values: Values) -> None:
    """Expand the spec's templates in place, and raise ValueError if a result is invalid."""
    expand_container(container, values)
    for entry in container.env:
        templated_values.check_variable(entry)
    if container.hostname:
        templated_values.check_hostname(container.hostname)
    for mount in container.mounts:
        templated_values.check_mount_target(mount.target)
        templated_values.check_subpath(mount)
        if mount.type == api.MOUNT_TYPE_BIND:
            templated_values.check_bind_source(mount.source)


def task_labels(task: api.Task, node_id: str) -> dict[str, str]:
    """Return the labels that Docker Swarm adds to a task's container on the given node."""
    return swarm_labels(task) | {NODE_LABEL: node_id}


def _use_router_dns(dns: api.DnsConfig) -> None:
    """Point a container's DNS configuration at the node's built-in DNS server."""
    dns.nameservers[:] = [DNS_ADDRESS]
    if not any(option.startswith("ndots:") for option in dns.options):
        # As in Docker, resolve short names as service names before trying search domains.
        dns.options.append("ndots:0")


def _generic_env(task: api.Task) -> tuple[str, ...]:
    """Return the DOCKER_RESOURCE_* variables that list the task's generic resources."""
    return tuple(
        f"DOCKER_RESOURCE_{generic.kind.upper()}={','.join(generic.names) or generic.count}"
        for generic in task.assigned_generic
    )


def _demo_env(task: api.Task, container: api.ContainerSpec, node: NodeFacts) -> tuple[str, ...]:
    """Return the environment variables that tell the demo app which task and node it is on."""
    if not is_demo(container.image):
        return ()
    return (
        f"SWARM_SERVICE={task.service_name}",
        f"SWARM_SLOT={task.slot or node.id}",
        f"SWARM_NODE={node.hostname}",
        f"SWARM_TASK_ID={task.id}",
    )
