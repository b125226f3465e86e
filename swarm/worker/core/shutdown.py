"""Decide when a machine that shuts down stops its tasks, and when it may go off.

The agent reports the shutdown as a condition. The managers then evict its tasks as in a drain, so
other nodes stop sending requests first. The agent stops the remaining tasks itself, because a
shutdown must also work without managers. See also the kubelet's graceful node shutdown.
See docs/design/nodes.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.worker.core.task import TaskStateMachine

RESTARTED = "its machine restarted"


class Shutdown:
    """A shutdown in progress. The managers have until `evict_by`, in monotonic seconds."""

    def __init__(self, evict_by: float) -> None:
        self._evict_by: float | None = evict_by

    def next_wakeup(self) -> float | None:
        return self._evict_by

    def find_due(self, tasks: Iterable[TaskStateMachine], now: float) -> list[str]:
        """Return the ids of the tasks that the agent must stop itself now."""
        if self._evict_by is not None and now < self._evict_by:
            return []
        self._evict_by = None
        return [task.id for task in tasks if task.needs_machine and not task.is_stopping]

    def is_done(self, tasks: Iterable[TaskStateMachine]) -> bool:
        return not any(task.needs_machine for task in tasks)
