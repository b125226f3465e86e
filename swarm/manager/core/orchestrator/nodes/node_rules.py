"""Rules for how a node's state, availability and labels affect its tasks."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.store import is_down
from swarm.model.time.durations import NS_PER_SECOND

# Tasks are marked ORPHANED once their node has been down this long (SwarmKit's dispatcher.go).
ORPHAN_AFTER_NS = 24 * 3600 * NS_PER_SECOND


def is_lost(node: api.Node | None, now_ns: int) -> bool:
    """Return True if the node was removed or has been down long enough to orphan its tasks."""
    at_ns = orphaned_at_ns(node)
    return node is None or (at_ns is not None and now_ns >= at_ns)


def orphaned_at_ns(node: api.Node | None) -> int | None:
    """Return the time at which a down node's tasks become orphaned, or None for other nodes."""
    return node.status.changed_at_ns + ORPHAN_AFTER_NS if node and is_down(node) else None


def is_rolling_drain(node: api.Node | None) -> bool:
    """Return True if the node is draining and its tasks run until they are replaced."""
    return (
        node is not None
        and node.spec.availability == api.NODE_AVAILABILITY_DRAIN
        and node.spec.HasField("drain")
    )


def keeps_tasks(node: api.Node | None, demand: Demand) -> bool:
    """Return True if the node exists, isn't draining and meets the placement constraints.

    As in SwarmKit's constraint_enforcer.go, a label change can evict tasks immediately.
    """
    return (
        node is not None
        and node.spec.availability != api.NODE_AVAILABILITY_DRAIN
        and demand.allows_node(node)
    )
