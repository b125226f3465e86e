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
    # The statuses that arrived while this manager was behind the agent, keyed by task id.
    deferred: dict[str, api.TaskStatusUpdate] = field(
        default_factory=dict[str, api.TaskStatusUpdate]
    )

    def ingest_statuses(
        self, updates: Iterable[api.TaskStatusUpdate], view: View
    ) -> list[api.TaskStatusUpdate]:
        """Return the statuses to forward to the leader, and acknowledge the others.

        Statuses for another node's tasks are ignored.
        """
        unstored: list[api.TaskStatusUpdate] = []
        for update in updates:
            self.deferred.pop(update.task_id, None)
            task = view.task(update.task_id)
            if task is not None and task.node_id != self.node_id:
                self.acks.append(update)
            elif task is None or supersedes(task, update.status):
                self.waiting.pop(update.task_id, None)
                self.acks.append(update)
            else:
                self.waiting[update.task_id] = update
                unstored.append(update)
        return unstored

    def defer_statuses(self, updates: Iterable[api.TaskStatusUpdate]) -> None:
        """Set statuses aside until this manager's store is as recent as the agent's assignments.

        An agent may have got its tasks from another manager. Until the store has those tasks too,
        this manager can't tell their statuses from forged ones.
        """
        self.deferred.update((update.task_id, update) for update in updates)

    def ingest_deferred(self, view: View) -> list[api.TaskStatusUpdate]:
        """Ingest the deferred statuses, and return those to forward to the leader."""
        return self.ingest_statuses(list(self.deferred.values()), view)

    def store_replaced(self, view: View) -> None:
        """Acknowledge the waiting statuses that a new snapshot already contains."""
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
