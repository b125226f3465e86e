"""Hold back a task's start while another task that writes to its data is still stopping.

The managers can't see every such writer. They forget the tasks of a node that was down for a day.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.settings import MULTI_WRITER
from swarm.model.tasks import data_of
from swarm.worker.core.task import TaskStateMachine


class WriterQueue:
    """The tasks that are due to start, until their volumes and folders are free."""

    def __init__(self) -> None:
        self._names_by_task_id: dict[str, list[str]] = {}

    def enter(self, machine: TaskStateMachine) -> None:
        shares = machine.spec is not None and MULTI_WRITER.value_in(machine.spec)
        is_exempt = shares or machine.has_output  # A container that already runs is only adopted.
        self._names_by_task_id[machine.id] = [] if is_exempt else data_of(machine.task)

    def leave(self, task_id: str) -> None:
        self._names_by_task_id.pop(task_id, None)

    def pop_free(self, machines: Iterable[TaskStateMachine]) -> list[str]:
        """Remove the tasks that may start now, and return their ids."""
        waiting = self._names_by_task_id
        stopping = [m for m in machines if m.is_stopping] if any(waiting.values()) else []
        busy = {name for machine in stopping for name in machine.status.data}
        free = [task_id for task_id, names in waiting.items() if busy.isdisjoint(names)]
        for task_id in free:
            del waiting[task_id]
        return free
