"""Planted bugs in the treatment of nodes that are down or restarting."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from swarm import api
from swarm.manager.core.dispatcher.liveness import Liveness
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.scheduler import scheduler
from swarm.simulation.patching import Real, mutant, stub


@mutant(Liveness._watch_node)
def grace_ends_with_leader(real: Real, self: Liveness, node: api.Node, now: float) -> None:
    """Plant a bug in which a new leader gives a restarting node only the usual timeout."""
    real(self, node, now)
    if (watched := self._nodes[node.id]).restarting:
        watched.observed = api.NODE_STATE_UNKNOWN


@mutant(Liveness.record_session_end)
def old_session_marks_down(
    real: Real, self: Liveness, node_id: str, at: float, _session_id: str
) -> None:
    """Plant a bug in which the end of any session counts as the end of the node's current one."""
    if node := self._nodes.get(node_id):
        node.connected_at = float("-inf")
        for session_id in list(node.seen_by_session):
            real(self, node_id, at, session_id)


# This planted bug stops a task as soon as its node is down, even if no other node can replace it.
stub("stranded-task-stopped", slots.stranded_task, returns=None)

# This planted bug assigns a replacement although the task that it replaces has returned.
stub("returned-task-replaced", scheduler.is_unneeded, returns=False)
