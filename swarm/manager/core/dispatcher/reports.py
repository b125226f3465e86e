"""Task statuses on their way from agents to the store: kept until the store has them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.store import View


@dataclass(slots=True)
class Reported:
    """What became of a report."""

    # What the store lacks, for the leader.
    relay: list[api.TaskStatusUpdate] = field(default_factory=list[api.TaskStatusUpdate])
    # Ids of tasks that are on another node: a node can speak for itself alone.
    refused: list[str] = field(default_factory=list[str])


@dataclass(slots=True)
class Reports:
    """Those of one session: the latest status per task."""

    node_id: str
    waiting: dict[str, api.TaskStatusUpdate] = field(
        default_factory=dict[str, api.TaskStatusUpdate]
    )
    # The agent may forget these; sent with the next flush.
    acks: list[api.TaskStatusUpdate] = field(default_factory=list[api.TaskStatusUpdate])

    def ingest_statuses(
        self, updates: Iterable[api.TaskStatusUpdate], view: View, *, is_behind: bool = False
    ) -> Reported:
        """Sort a report into what is news, what the store has, and what is none of the node's.

        If the store is behind what the agent has seen, a task that it lacks may be yet to come.
        """
        reported = Reported()
        for update in updates:
            task = view.task(update.task_id)
            if task is not None and task.node_id != self.node_id:
                reported.refused.append(update.task_id)
                self.acks.append(update)
            elif not is_behind if task is None else supersedes(task, update.status):
                self.waiting.pop(update.task_id, None)
                self.acks.append(update)
            else:
                self.waiting[update.task_id] = update
                reported.relay.append(update)
        return reported

    def caught_up(self, view: View) -> None:
        """The store has all that the agent has seen: a task that it lacks is gone."""
        for task_id in list(self.waiting):
            self.task_changed(task_id, view.task(task_id))

    def task_changed(self, task_id: str, task: api.Task | None) -> bool:
        """The store has something new of the task. True if an acknowledgement is due."""
        update = self.waiting.get(task_id)
        if update is None or not (task is None or supersedes(task, update.status)):
            return False
        del self.waiting[task_id]
        self.acks.append(update)
        return True


def supersedes(task: api.Task, status: api.TaskStatus) -> bool:
    """Does the store know as much as the status says, or more? States never go back."""
    stored = task.status
    if stored.state != status.state:
        return stored.state > status.state
    return stored == status or stored.timestamp_ns > status.timestamp_ns
