"""Choose the tasks to evict from a node that has fewer resources than its tasks reserve.

The oldest tasks that fit are kept. SwarmKit's constraint_enforcer.go uses an arbitrary order.
"""

from __future__ import annotations

from dataclasses import dataclass

from swarm import api
from swarm.manager.core.scheduler.demand import Demand, amounts_of, names_of
from swarm.manager.core.scheduler.nodes import NodeSet, is_active
from swarm.manager.core.store import View


def excess_tasks(view: View, nodes: NodeSet, node_id: str) -> frozenset[str]:
    """Return the ids of the tasks to evict from an overcommitted node.

    Unavailable nodes are skipped. A paused node keeps all its tasks, and a down or drained node
    loses them anyway.
    """
    info = nodes.get(node_id)
    if info is None or not info.available or not info.is_overcommitted:
        return frozenset()
    room = _Room.of_node(info.node)
    staying = (t for t in view.tasks_of_node(node_id) if is_active(t) and not t.outgoing)
    oldest_first = sorted(staying, key=lambda task: (task.meta.created_at_ns, task.id))
    return frozenset(
        task.id
        for task in oldest_first
        if not room.reserve_for(task, nodes.demand(view, task.service_id, task.revision))
    )


@dataclass(slots=True)
class _Room:
    nano_cpus: int
    memory_bytes: int
    generic: dict[str, int]
    # The node's named devices, such as GPUs, that are still free, as (kind, name) pairs.
    names: set[tuple[str, str]]

    @classmethod
    def of_node(cls, node: api.Node) -> _Room:
        has = node.description.resources
        return cls(has.nano_cpus, has.memory_bytes, amounts_of(has), names_of(has.generic))

    def reserve_for(self, task: api.Task, demand: Demand) -> bool:
        """Reserve a task's resources, or return False if not enough are left."""
        names = names_of(task.assigned_generic)
        if (
            demand.nano_cpus > self.nano_cpus
            or demand.memory_bytes > self.memory_bytes
            or any(amount > self.generic.get(kind, 0) for kind, amount in demand.generic)
            or not names <= self.names
        ):
            return False
        self.nano_cpus -= demand.nano_cpus
        self.memory_bytes -= demand.memory_bytes
        for kind, amount in demand.generic:
            self.generic[kind] -= amount
        self.names -= names
        return True
