"""What a node's state, availability and labels mean for the tasks on it."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.store import is_down

# A node that stays down for so long won't tell how its tasks ended (swarmkit dispatcher.go).
ORPHAN_AFTER_NS = 24 * 3600 * 1_000_000_000


def is_lost(node: api.Node | None, now_ns: int) -> bool:
    """Will nothing ever be heard of what ran there?"""
    return node is None or (is_down(node) and now_ns >= orphaned_at_ns(node))


def orphaned_at_ns(node: api.Node) -> int:
    """When a node that is down counts as lost."""
    return node.status.changed_at_ns + ORPHAN_AFTER_NS


class OrphanTimers:
    """When the tasks of each node that is down are given up, in unix nanoseconds."""

    def __init__(self) -> None:
        self._at_ns: dict[str, int] = {}

    def track_node(self, node: api.Node) -> None:
        """Follow the node's row."""
        if is_down(node):
            self._at_ns[node.id] = orphaned_at_ns(node)
        else:
            self.forget_node(node.id)

    def forget_node(self, node_id: str) -> None:
        self._at_ns.pop(node_id, None)

    def pop_due(self, now_ns: int) -> list[str]:
        """Return the ids of nodes that count as lost by now, each once."""
        due = [node_id for node_id, at_ns in self._at_ns.items() if at_ns <= now_ns]
        for node_id in due:
            del self._at_ns[node_id]
        return due

    def next_timer_ns(self) -> int | None:
        return min(self._at_ns.values(), default=None)


def takes_tasks(node: api.Node) -> bool:
    """May a task start there?"""
    return (
        node.status.state == api.NODE_STATE_READY
        and node.spec.availability == api.NODE_AVAILABILITY_ACTIVE
    )


def is_rolling_drain(node: api.Node | None) -> bool:
    """Do its tasks run on until their replacements do?"""
    return (
        node is not None
        and node.spec.availability == api.NODE_AVAILABILITY_DRAIN
        and node.spec.HasField("drain")
    )


def is_immediate_drain(node: api.Node | None) -> bool:
    """Are its tasks to stop whether others run in their stead or not?"""
    drains = node is not None and node.spec.availability == api.NODE_AVAILABILITY_DRAIN
    return drains and not is_rolling_drain(node)


def keeps_tasks(node: api.Node | None, demand: Demand) -> bool:
    """May a task stay there? Pause keeps, drain evicts, and so does a constraint that fails.

    As in Swarm a changed label evicts at once (constraint_enforcer.go).
    """
    return (
        node is not None
        and node.spec.availability != api.NODE_AVAILABILITY_DRAIN
        and demand.allows_node(node)
    )
