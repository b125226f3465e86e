"""Warn about settings that expect one machine, or a machine with Docker."""

import re
from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import View
from swarm.model.images.reference import is_loopback
from swarm.model.networks.networks import HOST_GATEWAY
from swarm.model.services.modes import is_per_node
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.text import join_names
from swarm.model.volumes import is_inside

_DOCKERS_FOLDER = "/var/lib/docker"
# Docker gives the machine these addresses on its default bridge and on the first other network.
_DEFAULT_BRIDGE_GATEWAY, _FIRST_GATEWAY = "172.17.0.1", "172.18.0.1"
_HOST_NAME = "host.docker.internal"
_SEARCHED_BYTES_MAX = 16 << 10  # the search runs on the event loop, and settings are small
# A range such as 172.17.0.1/16 names clients, and no program to call.
_ADDRESS = re.compile(
    rf"(?<![\w.])(\d+\.\d+\.\d+\.\d+|{re.escape(_HOST_NAME)})(?!\w|\.\w|/\d\d?\b)"
)


def warn_of_host_gateway(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield a warning if the service calls a program on whichever node it gets."""
    addresses = (line.partition(" ")[0] for line in spec.task.container.hosts)
    if HOST_GATEWAY in addresses and _may_run_anywhere(view, spec):
        yield (
            f"{HOST_GATEWAY} is the node that runs the task. To reach a program on one machine, "
            "add a constraint, or write that machine's address."
        )


def warn_of_missing_docker(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Yield a warning each for Docker's logs, its other files, and its addresses of the machine."""
    sources = {
        mount.source
        for spec in specs
        for mount in spec.task.container.mounts
        if mount.type == api.MOUNT_TYPE_BIND and is_inside(mount.source, _DOCKERS_FOLDER)
        if _may_run_without_docker(view, spec)
    }
    logs = {path for path in sources if is_inside(path, f"{_DOCKERS_FOLDER}/containers")}
    if logs:
        yield (
            f"{join_names(sorted(logs))} has no logs on a node that doesn't run Docker. Let the "
            "collector read /var/run/docker.sock, with docker_sd_configs in Promtail, "
            "loki.source.docker in Alloy or docker_logs in Vector."
        )
    if others := sources - logs:
        yield (
            f"{join_names(sorted(others))} has no containers or volumes on a node that doesn't run "
            "Docker. Mount a volume by its name, and ask /var/run/docker.sock about containers."
        )
    addresses = {one for spec in specs for one in _find_host_addresses(view, spec)}
    addresses.update(_find_calls_in_files(view, specs))
    if addresses:
        yield (
            f"A task can't reach its node at {join_names(sorted(addresses))}. Use the name "
            f'{_HOST_NAME}, with `extra_hosts: ["{_HOST_NAME}:{HOST_GATEWAY}"]`.'
        )


def _find_host_addresses(view: View, spec: api.ServiceSpec) -> set[str]:
    """Return the addresses in a spec that would lead to the machine only in Docker."""
    container = spec.task.container
    texts = (*container.env, *container.command, *container.args, *container.hosts)
    written = set(_ADDRESS.findall(" ".join((*texts, *container.health_check.test))))
    if any(_HOST_NAME in line.split() for line in container.hosts):
        written.discard(_HOST_NAME)
    if _DEFAULT_BRIDGE_GATEWAY in written and not _may_run_without_docker(view, spec):
        written.remove(_DEFAULT_BRIDGE_GATEWAY)
    joined = (view.get(api.Network, one.network_id) for one in spec.task.networks)
    gateways = {network.gateway for network in joined if network and network.spec.subnet}
    return written & {_DEFAULT_BRIDGE_GATEWAY, _FIRST_GATEWAY, _HOST_NAME, *gateways}


def _find_calls_in_files(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Yield a text for each small sent file that names a port on Docker's default bridge."""
    senders = (s for s in specs if s.task.container.secrets and _may_run_without_docker(view, s))
    secret_ids = {one.secret_id for spec in senders for one in spec.task.container.secrets}
    for secret in filter(None, (view.get(api.Secret, one) for one in secret_ids)):
        path = secret.spec.annotations.labels.get(PATH_LABEL)
        if path and len(data := secret.spec.data) <= _SEARCHED_BYTES_MAX:
            before, found, _ = data.partition(f"{_DEFAULT_BRIDGE_GATEWAY}:".encode())
            is_comment = b"#" in before.rpartition(b"\n")[2]
            if found and not is_comment:
                yield f"{_DEFAULT_BRIDGE_GATEWAY} in {path}"


def _may_run_without_docker(view: View, spec: api.ServiceSpec) -> bool:
    nodes = filter(demand_of(spec).meets_constraints, view.nodes())
    return any(node.description.engine.runtime != "docker" for node in nodes)


def _may_run_on_several_machines(view: View, spec: api.ServiceSpec) -> bool:
    machines = map(_identify_machine, filter(demand_of(spec).meets_constraints, view.nodes()))
    first = next(machines, None)
    return any(machine != first for machine in machines)


def _identify_machine(node: api.Node) -> str:
    """Return a value that nodes share if they run on one machine, as in `swarmctl local`."""
    is_local = is_loopback(node.status.address)
    return "" if is_local else node.description.data_path.machine or node.id


def _may_run_anywhere(view: View, spec: api.ServiceSpec) -> bool:
    return not is_per_node(spec) and _may_run_on_several_machines(view, spec)
