"""Warn about settings that expect all containers to run on one machine."""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.store import View
from swarm.model.modes import is_per_node
from swarm.model.networks import HOST_GATEWAY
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
    """Yield a warning for each tmpfs volume that several services mount. It ties no task."""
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


def _may_run_anywhere(view: View, spec: api.ServiceSpec) -> bool:
    return len(view.nodes()) > 1 and not (spec.task.placement.constraints or is_per_node(spec))
