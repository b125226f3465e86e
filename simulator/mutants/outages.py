"""Planted bugs in the treatment of nodes that are down or restarting."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import Real, mutant, stub
from swarm.manager.core.datasets import sole_writers
from swarm.manager.core.dispatcher.liveness import Liveness
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.containers import one_offs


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
stub("one-off-is-replaced", one_offs.prevent_second_run, returns=False)
stub("remote-writer-is-replaced", sole_writers.may_still_write, returns=False)
