"""The latest status of each task, kept until a manager acknowledges it."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import FROM_NODE
from swarm.model.messages import copy_with

# Send at most this many task statuses per message, to stay within the message size limit.
REPORT_MAX = 60


class Outbox:
    def __init__(self) -> None:
        self._unacknowledged: dict[str, api.TaskStatus] = {}
        self._unsent: dict[str, None] = {}

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def put(self, task_id: str, status: api.TaskStatus) -> None:
        kept = copy_with(status)
        # The manager truncates long statuses. Do the same here, so that our copy matches the one
        # that the manager acknowledges.
        clamp_message(kept, FROM_NODE)
        self._unacknowledged[task_id] = kept
        self._unsent[task_id] = None

    def discard(self, task_id: str) -> None:
        self._unacknowledged.pop(task_id, None)
        self._unsent.pop(task_id, None)

    def acknowledge(self, updates: Iterable[api.TaskStatusUpdate]) -> None:
        """Drop the statuses that the managers have committed or replaced with a later state."""
        for update in updates:
            kept = self._unacknowledged.get(update.task_id)
            if kept is not None and (update.status.state > kept.state or update.status == kept):
                self.discard(update.task_id)

    def mark_all_unsent(self) -> None:
        """Queue every unacknowledged status to be sent again in a new session."""
        self._unsent = dict.fromkeys(self._unacknowledged)

    def pop_reports(self) -> list[api.StatusReport]:
        """Return the unsent statuses in batches of up to REPORT_MAX, and mark them as sent."""
        task_ids = list(self._unsent)
        self._unsent = {}
        return [
            api.StatusReport(
                updates=[
                    api.TaskStatusUpdate(task_id=task_id, status=self._unacknowledged[task_id])
                    for task_id in task_ids[start : start + REPORT_MAX]
                ]
            )
            for start in range(0, len(task_ids), REPORT_MAX)
        ]
