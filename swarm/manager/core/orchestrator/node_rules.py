"""Rules for how a node's state, availability and labels affect its tasks."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.store import is_down
from swarm.model.units import NS_PER_SECOND

# Tasks are marked ORPHANED once their node has been down this long (SwarmKit's dispatcher.go).
ORPHAN_AFTER_NS = 24 * 3600 * NS_PER_SECOND


def is_lost(node: api.Node | None, now_ns: int) -> bool:
    """Return True if the node was removed or has been down long enough to orphan its tasks."""
    return node is None or (is_down(node) and now_ns >= orphaned_at_ns(node))


def orphaned_at_ns(node: api.Node) -> int:
    """Return the time at which the tasks of a down node become orphaned."""
    return node.status.changed_at_ns + ORPHAN_AFTER_NS


class OrphanTimers:
    """Tracks when the tasks of each down node become orphaned, in Unix nanoseconds."""

    def __init__(self) -> None:
        self._at_ns: dict[str, int] = {}

    def track_node(self, node: api.Node) -> None:
        """Start the timer that orphans a down node's tasks, or cancel it if the node is up."""
        if is_down(node):
            self._at_ns[node.id] = orphaned_at_ns(node)
        else:
            self.forget_node(node.id)

    def forget_node(self, node_id: str) -> None:
        self._at_ns.pop(node_id, None)

    def pop_due(self, now_ns: int) -> list[str]:
        """Remove the expired timers and return their node ids."""
        due = [node_id for node_id, at_ns in self._at_ns.items() if at_ns <= now_ns]
        for node_id in due:
            del self._at_ns[node_id]
        return due

    def next_timer_ns(self) -> int | None:
        return min(self._at_ns.values(), default=None)


def is_rolling_drain(node: api.Node | None) -> bool:
    """Return True if the node is draining and its tasks run until they are replaced."""
    return (
        node is not None
        and node.spec.availability == api.NODE_AVAILABILITY_DRAIN
        and node.spec.HasField("drain")
    )


def is_immediate_drain(node: api.Node | None) -> bool:
    """Return True if the node is draining without waiting for replacement tasks."""
    drains = node is not None and node.spec.availability == api.NODE_AVAILABILITY_DRAIN
    return drains and not is_rolling_drain(node)


def keeps_tasks(node: api.Node | None, demand: Demand) -> bool:
    """Return True if the node exists, isn't draining and meets the placement constraints.

    As in SwarmKit's constraint_enforcer.go, a label change can evict tasks immediately.
    """
    return (
        node is not None
        and node.spec.availability != api.NODE_AVAILABILITY_DRAIN
        and demand.allows_node(node)
    )
