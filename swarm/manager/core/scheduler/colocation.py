"""Find the nodes that suit a task and the colocated services, which must follow it to its node.

A new dataset decides the node of every service with data, including services that start later.
A replica that mounts Docker's socket prefers a manager, because only there does the socket show the
whole cluster. These are preferences. If no node meets them, the task runs wherever it can.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.scheduler.constraint import parse
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import has_room, why_unfit
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_mounted_volume
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES
from swarm.model.services.tasks import slot_key
from swarm.model.volumes import has_scratch_volumes, is_anonymous_mount, is_local_volume

_IS_MANAGER = parse("node.role==manager")
# Further services of a group are ignored, so that placing one task stays cheap.
_COLOCATED_MAX = 100

# Maps a service's id to the demand of its current revision.
Colocated = dict[str, Demand]


@dataclass(frozen=True, slots=True)
class Tier:
    """The nodes that meet the constraints of `demand`, and that `accepts` returns True for."""

    demand: Demand
    accepts: Callable[[NodeInfo], bool] = lambda _: True

    def includes(self, info: NodeInfo) -> bool:
        return self.demand.meets_constraints(info.node) and self.accepts(info)


def find_sharing(view: View, nodes: NodeSet, task: api.Task, volumes: Iterable[str]) -> Colocated:
    """Return the other services that need the node of one of these volumes."""
    services = (
        service
        for name in volumes
        for service, row in view.find_current(by_mounted_volume, name)
        if not is_per_node(row.spec) and name not in SHARED_VOLUMES.value_in(row.spec)
    )
    return _demands_of(view, nodes, task, services)


def find_with_data(view: View, nodes: NodeSet, task: api.Task, stack: str) -> Colocated:
    """Return the stack's other services that will need the node of its dataset."""
    services = (
        service
        for service in view.services_of_stack(stack)
        if has_common_data(view.current_spec(service.id))
        or any(not row.owner.service for row in rows.of_service(view, service))
    )
    return _demands_of(view, nodes, task, services)


def has_common_data(spec: api.ServiceSpec) -> bool:
    """Return True if the spec has a volume that belongs in its stack's dataset."""
    mounts, shared = spec.task.container.mounts, SHARED_VOLUMES.value_in(spec)
    named = [one for one in mounts if is_local_volume(one) and one.source not in shared]
    if most_replicas(spec) > 1:
        return any(one.read_only or MULTI_WRITER.value_in(spec) for one in named)
    has_unnamed = any(map(is_anonymous_mount, mounts)) and not has_scratch_volumes(spec)
    return not is_per_node(spec) and bool(named or has_unnamed)


def _demands_of(
    view: View, nodes: NodeSet, task: api.Task, services: Iterable[api.Service]
) -> Colocated:
    others = islice((row for row in services if row.id != task.service_id), _COLOCATED_MAX)
    return {row.id: nodes.demand(view, row.id, row.revision) for row in others}


def list_tiers(
    view: View, task: api.Task, demand: Demand, groups: Sequence[Colocated], now_ns: int
) -> Iterator[Tier]:
    """Yield the sets of nodes to try for the task, from the best to all that it may use."""
    for colocated in groups or [{}]:
        yield from _list_tiers_for(view, task, demand, colocated, now_ns)
    yield Tier(demand)


def _list_tiers_for(
    view: View, task: api.Task, demand: Demand, colocated: Colocated, now_ns: int
) -> Iterator[Tier]:
    demands = dict.fromkeys([demand, *colocated.values()])
    constraints = tuple(constraint for one in demands for constraint in one.constraints)

    def has_room_for_all(info: NodeInfo) -> bool:
        return has_room_for_group(info, [demand], colocated) and suits_all(info.node, demands)

    def is_usable_manager(info: NodeInfo) -> bool:
        return has_room_for_all(info) and not _keeps_rejecting(view, info, task, now_ns)

    if any(one.docker_socket for one in demands):
        yield Tier(replace(demand, constraints=(*constraints, _IS_MANAGER)), is_usable_manager)
    if colocated:
        common = replace(demand, constraints=constraints)
        yield Tier(common, has_room_for_all)
        yield Tier(common, lambda info: suits_all(info.node, demands))


def can_run(info: NodeInfo, task: api.Task, demand: Demand, colocated: Colocated) -> bool:
    """Return True if the node can run these services together, as soon as it takes tasks."""
    everyone = {task.service_id: demand} | colocated
    return has_room_for_group(info, [], everyone) and all(
        one.allows_node(info.node)
        and one.runs_on_platform(info.node)
        and not one.why_runtime_unfit(info.node)
        for one in everyone.values()
    )


def suits_all(node: api.Node, demands: Iterable[Demand]) -> bool:
    """Return True if the node could run each of the tasks, ignoring its current load."""
    return all(why_unfit(node, demand) is None for demand in demands)


def has_room_for_group(info: NodeInfo, demands: Iterable[Demand], colocated: Colocated) -> bool:
    """Return True if these tasks fit together with one task of each absent colocated service."""
    absent = [*demands, *(one for key, one in colocated.items() if key not in info.tasks_of)]
    total = Demand(
        nano_cpus=sum(one.nano_cpus for one in absent),
        memory_bytes=sum(one.memory_bytes for one in absent),
    )
    return all(has_room(info, "", one) for one in (total, *absent))


def _keeps_rejecting(view: View, info: NodeInfo, task: api.Task, now_ns: int) -> bool:
    """Return True if the node can't start the task. A program that crashes doesn't count."""
    earlier = (old for old in view.tasks_of_slot(*slot_key(task)) if old.node_id == info.node.id)
    is_failing = info.is_failing((task.service_id, task.revision), now_ns)
    return is_failing and any(old.status.never_started for old in earlier)
