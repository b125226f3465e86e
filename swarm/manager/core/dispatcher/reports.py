"""Acknowledge task statuses to agents once the statuses are in the store."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.store import View


@dataclass(slots=True)
class Reports:
    """The latest unacknowledged status of each task in one agent session."""

    node_id: str
    waiting: dict[str, api.TaskStatusUpdate] = field(
        default_factory=dict[str, api.TaskStatusUpdate]
    )
    # The task statuses to acknowledge in the next message to the agent.
    acks: list[api.TaskStatusUpdate] = field(default_factory=list[api.TaskStatusUpdate])

    def ingest_statuses(
        self, updates: Iterable[api.TaskStatusUpdate], view: View, *, is_behind: bool = False
    ) -> list[api.TaskStatusUpdate]:
        """Return the statuses to forward to the leader, and acknowledge the others.

        Statuses for another node's tasks are ignored. `is_behind` means that the agent has seen a
        newer state than this manager. Statuses for unknown and unassigned tasks are then kept,
        because the log may still assign those tasks to the node.
        """
        unstored: list[api.TaskStatusUpdate] = []
        for update in updates:
            task = view.task(update.task_id)
            if is_behind and task is not None and not task.node_id:
                task = None
            if task is not None and task.node_id != self.node_id:
                self.acks.append(update)
            elif not is_behind if task is None else supersedes(task, update.status):
                self.waiting.pop(update.task_id, None)
                self.acks.append(update)
            else:
                self.waiting[update.task_id] = update
                unstored.append(update)
        return unstored

    def caught_up(self, view: View) -> None:
        """Recheck the unacknowledged task statuses once this manager's store has caught up."""
        for task_id in list(self.waiting):
            self.task_changed(task_id, view.task(task_id))

    def task_changed(self, task_id: str, task: api.Task | None) -> bool:
        """Acknowledge a task's status and return True if the status is stored or obsolete."""
        update = self.waiting.get(task_id)
        if update is None or not (task is None or supersedes(task, update.status)):
            return False
        del self.waiting[task_id]
        self.acks.append(update)
        return True


def supersedes(task: api.Task, status: api.TaskStatus) -> bool:
    """Return True if the task's stored status is at least as recent as `status`."""
    stored = task.status
    if stored.state != status.state:
        return stored.state > status.state
    return stored == status or stored.timestamp_ns > status.timestamp_ns
