"""Decide when a machine that shuts down stops its tasks, and when it may go off.

The agent reports the shutdown as a condition. The managers then evict its tasks as in a drain, so
other nodes stop sending requests first. The agent stops the remaining tasks itself, because a
shutdown must also work without managers. See also the kubelet's graceful node shutdown.
Datasets with a standby then move there, or at least send it a last copy. A standby waits until no
node needs its grants. See docs/design/nodes.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.worker.core.data.copies import Copies
from swarm.worker.core.data.leases import Leases
from swarm.worker.core.tasks.task import TaskStateMachine

RESTARTED = "its machine restarted"
# After its tasks have stopped, the machine waits at most this long for copies, moves and leases.
HANDOVER_S = 20.0


class Shutdown:
    """A shutdown in progress. The managers have until `evict_by`, in monotonic seconds."""

    def __init__(self, evict_by: float) -> None:
        self._evict_by: float | None = evict_by
        self._hand_over_by: float | None = None
        self._has_waited = False

    def next_wakeup(self) -> float | None:
        times = (self._evict_by, None if self._has_waited else self._hand_over_by)
        return min((at for at in times if at is not None), default=None)

    def find_due(self, tasks: Iterable[TaskStateMachine], now: float) -> list[str]:
        """Return the ids of the tasks that the agent must stop itself now."""
        if self._evict_by is not None and now < self._evict_by:
            return []
        self._evict_by = None
        return [task.id for task in tasks if task.needs_machine and not task.is_stopping]

    def is_done(
        self, tasks: Iterable[TaskStateMachine], copies: Copies, leases: Leases, now: float
    ) -> bool:
        """Return True if the machine may go off. Once the tasks have stopped, ask for copies."""
        if any(task.needs_machine for task in tasks):
            return False
        if self._hand_over_by is None:
            self._hand_over_by = now + HANDOVER_S
            copies.send_all_again()
        is_needed = copies.is_handing_over or leases.is_granting
        self._has_waited |= now >= self._hand_over_by or not is_needed
        return self._has_waited
