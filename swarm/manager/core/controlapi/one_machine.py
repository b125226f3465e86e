"""Warn about settings that expect all containers to run on one machine."""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.bind_sources import list_paths
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import View
from swarm.model.images.reference import is_loopback
from swarm.model.networks.networks import HOST_GATEWAY
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.units import join_names
from swarm.model.volumes import is_named_volume


def warn_of_host_gateway(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield a warning if the service calls a program on whichever node it gets."""
    addresses = (line.partition(" ")[0] for line in spec.task.container.hosts)
    if HOST_GATEWAY in addresses and _may_run_anywhere(view, spec):
        yield (
            f"{HOST_GATEWAY} is the node that runs the task. To reach a program on one machine, "
            "add a constraint, or write that machine's address."
        )


def warn_of_memory_volumes(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Yield a warning for each tmpfs volume that services on different nodes may mount."""
    users_by_volume: dict[str, dict[str, api.ServiceSpec]] = {}
    for spec in specs:
        for mount in filter(is_named_volume, spec.task.container.mounts):
            if mount.volume_options.get("type") in ("tmpfs", "ramfs"):
                users_by_volume.setdefault(mount.source, {})[spec.annotations.name] = spec
    for volume, users in users_by_volume.items():
        if len(users) > 1 and any(_may_run_anywhere(view, spec) for spec in users.values()):
            yield (
                f"Volume {volume} is in memory, so services on different nodes don't share it. "
                "Remove its driver_opts, or constrain its services to one node."
            )


def warn_of_empty_folders(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Yield one warning for all paths that may be missing on a node that runs these services."""
    paths = {
        path
        for spec in specs
        for path in list_paths(spec)
        if not _is_tied_to(view, spec, path) and _may_run_on_several_machines(view, spec)
    }
    if paths:
        yield (
            f"A node that lacks {join_names(sorted(paths))} may mount an empty folder instead. "
            "Send the files with a relative path and `swarmctl stack deploy`, or add a constraint "
            "such as node.hostname==NAME. If all nodes have the same files, list the paths in the "
            f"label {SHARED_VOLUMES.label}."
        )


def _is_tied_to(view: View, spec: api.ServiceSpec, path: str) -> bool:
    """Return True if the service's only replica stays on the only node with the folder's data."""
    volumes = [rows.find_volume(row, path) for row in rows.with_volume(view, path)]
    users = [user.service for volume in volumes if volume is not None for user in volume.users]
    return most_replicas(spec) == 1 and len(volumes) == 1 and spec.annotations.name in users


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
