"""Find the nodes that suit a task and the colocated services, which must follow it to its node.

A new volume decides the node of every service in its group, including services that start later.
A replica that mounts Docker's socket prefers a manager, because only there does the socket show the
whole cluster. These are preferences. If no node meets them, the task runs wherever it can.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import islice

from swarm import api
from swarm.manager.core.scheduler.constraint import parse
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import has_room, why_unfit
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet
from swarm.manager.core.store import View
from swarm.manager.core.volumes import records
from swarm.model.services.tasks import slot_key

_IS_MANAGER = parse("node.role==manager")
# Further services of a group are ignored, so that placing one task stays cheap.
_COLOCATED_MAX = 100

# Maps a service's id to the demand of its current revision.
Colocated = Mapping[str, Demand]


@dataclass(frozen=True, slots=True)
class Tier:
    """The nodes that meet the constraints of `demand`, and that `accepts` returns True for."""

    demand: Demand
    accepts: Callable[[NodeInfo], bool] = lambda _: True

    def includes(self, info: NodeInfo) -> bool:
        return self.demand.meets_constraints(info.node) and self.accepts(info)


def find_colocated(
    view: View, nodes: NodeSet, task: api.Task, volumes: Iterable[str]
) -> dict[str, Demand]:
    """Return the other services that need the node of one of these volumes."""
    rows = (
        row
        for name in volumes
        for row in records.find_mounting(view, name)
        if row.service_id != task.service_id
        and name not in records.shared_sources(view, row.service_id)
    )
    return {
        row.service_id: nodes.demand(view, row.service_id, row.revision)
        for row in islice(rows, _COLOCATED_MAX)
    }


def list_tiers(
    view: View, task: api.Task, demand: Demand, colocated: Colocated, now_ns: int
) -> Iterator[Tier]:
    """Yield the sets of nodes to try for the task, from the best to all that it may use."""
    demands = dict.fromkeys([demand, *colocated.values()])
    constraints = tuple(constraint for one in demands for constraint in one.constraints)

    def has_room_for_all(info: NodeInfo) -> bool:
        return has_room_for_group(info, demand, colocated) and suits_all(info.node, demands)

    def is_usable_manager(info: NodeInfo) -> bool:
        return has_room_for_all(info) and not _keeps_rejecting(view, info, task, now_ns)

    if any(one.docker_socket for one in demands):
        yield Tier(replace(demand, constraints=(*constraints, _IS_MANAGER)), is_usable_manager)
    if colocated:
        common = replace(demand, constraints=constraints)
        yield Tier(common, has_room_for_all)
        yield Tier(common, lambda info: suits_all(info.node, demands))
    yield Tier(demand)


def suits_all(node: api.Node, demands: Iterable[Demand]) -> bool:
    """Return True if the node could run each of the tasks, ignoring its current load."""
    return all(why_unfit(node, demand) is None for demand in demands)


def has_room_for_group(info: NodeInfo, demand: Demand, colocated: Colocated) -> bool:
    """Return True if the task fits together with one task of each absent colocated service."""
    absent = [demand, *(one for key, one in colocated.items() if key not in info.tasks_of)]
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
