"""Hold back a task's start while another task that writes to its data is still stopping.

The managers can't see every such writer. They forget the tasks of a node that was down for a day.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import data_of
from swarm.worker.core.tasks.task import TaskStateMachine


class WriterQueue:
    """The tasks that are due to start, until their volumes, folders and own files are free."""

    def __init__(self) -> None:
        self._waiting: dict[str, TaskStateMachine] = {}

    def enter(self, machine: TaskStateMachine) -> None:
        self._waiting[machine.id] = machine

    def leave(self, task_id: str) -> None:
        self._waiting.pop(task_id, None)

    def pop_free(self, machines: Iterable[TaskStateMachine]) -> list[str]:
        """Remove the tasks that may start now, and return their ids."""
        waiting = self._waiting
        has_data = any(data_of(m.task) or m.task.files_id for m in waiting.values())
        stopping = [m for m in machines if m.is_stopping] if has_data else []
        busy = {name for machine in stopping for name in machine.status.data}
        files_ids = {machine.task.files_id for machine in stopping} - {""}
        free = [key for key, machine in waiting.items() if _may_start(machine, busy, files_ids)]
        for task_id in free:
            del waiting[task_id]
        return free


def _may_start(machine: TaskStateMachine, busy: set[str], busy_files_ids: set[str]) -> bool:
    if machine.has_output:  # A container that already runs is only adopted.
        return True
    if machine.task.files_id in busy_files_ids:
        return False
    shares = machine.spec is not None and MULTI_WRITER.value_in(machine.spec)
    return shares or busy.isdisjoint(data_of(machine.task))
