"""Building a runtime driver's input from a task, its service spec and its node."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from swarm import api
from swarm.gotemplate.values import StrictTextMap
from swarm.model import defaults
from swarm.model.container_values import (
    check_bind_source,
    check_hostname,
    check_mount_target,
    check_variable,
)
from swarm.model.stacks import NAMES_SERVER, search_domain, stack_of
from swarm.worker.core.dependencies import Dependencies
from swarm.worker.core.files import task_files
from swarm.worker.core.template import Values, expand
from swarm.worker.runtime.demo import is_demo
from swarm.worker.runtime.port import (
    Healthcheck,
    Limits,
    Mount,
    Port,
    RuntimeRefused,
    TaskRun,
    Ulimit,
    task_labels,
)

_MOUNT_KINDS: dict[int, Literal["bind", "volume", "tmpfs"]] = {
    api.MOUNT_TYPE_BIND: "bind",
    api.MOUNT_TYPE_VOLUME: "volume",
    api.MOUNT_TYPE_TMPFS: "tmpfs",
}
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
    """The node properties that templates and container labels use."""

    id: str
    hostname: str = ""
    architecture: str = ""
    os: str = ""
    # True if containers can resolve service names through this node's DNS server.
    names: bool = False


def task_name(task: api.Task) -> str:
    """Return the name that Docker Swarm gives to a task and its container."""
    slot = str(task.slot) if task.slot else task.node_id
    return f"{task.service_name}.{slot}.{task.id}"


def stop_grace_s(spec: api.ServiceSpec) -> float:
    """Return the number of seconds between the stop signal and SIGKILL."""
    container = spec.task.container
    if container.HasField("stop_grace_period_ns"):
        return container.stop_grace_period_ns / 1e9
    return defaults.STOP_GRACE_PERIOD_NS / 1e9


def published_ports(spec: api.ServiceSpec) -> list[tuple[Port, int | None]]:
    """Return each distinct pair of target port and host port, which is None for ingress."""
    ports: dict[tuple[Port, int | None], None] = {}
    for config in spec.endpoint.ports:
        port = Port(config.target_port, _PROTOCOL_NAMES[config.protocol])
        host = config.published_port if config.publish_mode == api.PUBLISH_MODE_HOST else None
        ports[port, host] = None
    return list(ports)


def protocol_number(port: Port) -> api.Protocol.ValueType:
    return _PROTOCOLS[port.protocol]


def task_run(
    task: api.Task, spec: api.ServiceSpec, node: NodeFacts, dependencies: Dependencies | None = None
) -> TaskRun:
    """Return everything that a runtime driver needs to run the task.

    Raise RuntimeRefused if a template can't be expanded or yields an invalid value, or if a secret
    or config is missing.
    """
    container = spec.task.container
    dependencies = dependencies or Dependencies()
    values = _values(task, spec, node)
    name = task_name(task)
    try:
        env = tuple(expand(line, values) for line in container.env)
        hostname = expand(container.hostname, values)
        mounts = tuple(_mount(mount, values) for mount in container.mounts)
        _check_values(env, hostname, mounts)
    except ValueError as error:
        raise RuntimeRefused(str(error), "template") from None
    resources = spec.task.resources
    dns = _dns(container, stack_of(spec.annotations.labels) if node.names else "")
    return TaskRun(
        task_id=task.id,
        name=name,
        image=container.image,
        registry_auth=dependencies.logins.get(task.service_id, ""),
        command=tuple(container.command),
        args=tuple(container.args),
        env=env + _generic_env(task) + _demo_env(task, container, node),
        labels=task_labels(
            dict(container.labels),
            node_id=node.id,
            service_id=task.service_id,
            service_name=task.service_name,
            task_id=task.id,
            task_name=name,
        ),
        working_dir=container.dir,
        user=container.user,
        groups=tuple(container.groups),
        hostname=hostname,
        tty=container.tty,
        open_stdin=container.open_stdin,
        attach_first=container.attach_first,
        init=container.init if container.HasField("init") else None,
        read_only=container.read_only,
        stop_signal=container.stop_signal,
        stop_grace_period_ns=int(stop_grace_s(spec) * 1e9),
        mounts=mounts,
        files=task_files(container, dependencies, values, env),
        limits=Limits(
            nano_cpus=resources.limits.nano_cpus,
            memory_bytes=resources.limits.memory_bytes,
            memory_reservation_bytes=resources.reservations.memory_bytes,
            pids=resources.pids_limit,
            swap_bytes=resources.swap_bytes if resources.HasField("swap_bytes") else None,
            swappiness=(
                resources.memory_swappiness if resources.HasField("memory_swappiness") else None
            ),
        ),
        ulimits=tuple(Ulimit(u.name, u.soft, u.hard) for u in container.ulimits),
        sysctls=dict(container.sysctls),
        cap_add=tuple(container.capability_add),
        cap_drop=tuple(container.capability_drop),
        oom_score_adj=container.oom_score_adj,
        healthcheck=_healthcheck(container),
        hosts=tuple(_hosts(container.hosts)),
        dns=dns.nameservers,
        dns_search=dns.search,
        dns_options=dns.options,
        ports=tuple(dict.fromkeys(port for port, _ in published_ports(spec))),
        log_driver=spec.task.log_driver.name,
        log_options=dict(spec.task.log_driver.options),
        slot=None if _is_job(spec) else task.slot,
    )


def _is_job(spec: api.ServiceSpec) -> bool:
    return spec.HasField("replicated_job") or spec.HasField("global_job")


def _check_values(env: Sequence[str], hostname: str, mounts: Sequence[Mount]) -> None:
    """Raise ValueError if an expanded variable, hostname or mount is invalid."""
    for entry in env:
        check_variable(entry)
    if hostname:
        check_hostname(hostname)
    for mount in mounts:
        check_mount_target(mount.target)
        if mount.kind == "bind":
            check_bind_source(mount.source)


class _Dns(NamedTuple):
    nameservers: tuple[str, ...]
    search: tuple[str, ...]
    options: tuple[str, ...]


def _dns(container: api.ContainerSpec, stack: str) -> _Dns:
    """Return the container's DNS settings.

    In a stack, the node's DNS server and the stack's search domain come first.
    """
    servers, search = tuple(container.dns.nameservers), tuple(container.dns.search)
    options = tuple(container.dns.options)
    if stack:
        servers, search = (NAMES_SERVER, *servers), (search_domain(stack), *search)
        if not any(option.startswith("ndots:") for option in options):
            # With ndots:2, the resolver also tries the stack's domain first for tasks.NAME.
            options = (*options, "ndots:2")
    return _Dns(servers, search, options)


def _values(task: api.Task, spec: api.ServiceSpec, node: NodeFacts) -> Values:
    return {
        "Service": {
            "ID": task.service_id,
            "Name": task.service_name,
            "Labels": StrictTextMap(spec.annotations.labels),
        },
        "Node": {
            "ID": node.id,
            "Hostname": node.hostname,
            "Platform": {"Architecture": node.architecture, "OS": node.os},
        },
        "Task": {"ID": task.id, "Name": task_name(task), "Slot": str(task.slot)},
    }


def _generic_env(task: api.Task) -> tuple[str, ...]:
    """Return the DOCKER_RESOURCE_* variables that list the task's generic resources."""
    return tuple(
        f"DOCKER_RESOURCE_{generic.kind.upper()}={','.join(generic.names) or generic.count}"
        for generic in task.assigned_generic
    )


def _demo_env(task: api.Task, container: api.ContainerSpec, node: NodeFacts) -> tuple[str, ...]:
    """Return the variables with which the demo image shows its service, slot and node."""
    if not is_demo(container.image):
        return ()
    return (
        f"SWARM_SERVICE={task.service_name}",
        f"SWARM_SLOT={task.slot or node.id}",
        f"SWARM_NODE={node.hostname}",
        f"SWARM_TASK_ID={task.id}",
    )


def _healthcheck(container: api.ContainerSpec) -> Healthcheck | None:
    if not container.HasField("health_check"):
        return None
    check: api.HealthCheck = container.health_check
    return Healthcheck(
        test=tuple(check.test),
        interval_ns=check.interval_ns,
        timeout_ns=check.timeout_ns,
        retries=check.retries,
        start_period_ns=check.start_period_ns,
        start_interval_ns=check.start_interval_ns,
    )


def _mount(mount: api.Mount, values: Values) -> Mount:
    return Mount(
        kind=_MOUNT_KINDS[mount.type],
        source=expand(mount.source, values),
        target=expand(mount.target, values),
        read_only=mount.read_only,
        propagation=mount.bind_propagation,
        no_copy=mount.volume_no_copy,
        volume_driver=mount.volume_driver,
        volume_options={k: expand(v, values) for k, v in mount.volume_options.items()},
        volume_labels={k: expand(v, values) for k, v in mount.volume_labels.items()},
        tmpfs_size_bytes=mount.tmpfs_size_bytes,
        tmpfs_mode=mount.tmpfs_mode or defaults.TMPFS_MODE,
    )


def _hosts(lines: Sequence[str]) -> Iterator[str]:
    for line in lines:
        address, *names = line.split()
        for name in names:
            yield f"{name}:{address}"
