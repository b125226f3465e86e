"""What an agent says of its tasks is kept until the log has it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm import api
from swarm.manager.core.store import Store, StoreChange
from swarm.simulation.trace_format import short_id, state
from swarm.simulation.violation import Violation
from swarm.worker.core.state_machine import AgentCore


class StatusInvariants:
    """Checks that managers acknowledge a task status only after it is committed."""

    def __init__(self) -> None:
        # Every committed status of each task, oldest first.
        self._statuses: dict[str, list[api.TaskStatus]] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(change.new, api.Task):
                self._statuses.setdefault(change.new.id, []).append(change.new.status)
            elif isinstance(change.old, api.Task):
                del self._statuses[change.old.id]

    def check_acks(self, manager: str, updates: Iterable[api.TaskStatusUpdate]) -> None:
        """Check that each acknowledged status, or a newer one, is in the log."""
        for update in updates:
            stored = self._statuses.get(update.task_id, ())
            if stored and not any(_is_as_new(one, update.status) for one in reversed(stored)):
                raise Violation(
                    "an acknowledged status is committed",
                    f"{manager} acknowledged {state(update.status.state)} of task "
                    f"{short_id(update.task_id)}, the log has {state(stored[-1].state)}",
                )


def status_problem(name: str, core: AgentCore, store: Store) -> str | None:
    """Report a task for which the agent has a newer status than the store."""
    for life in core.tasks.values():
        task = store.task(life.id)
        if task is not None and not _is_as_new(task.status, life.status):
            return f"{name} knows of task {short_id(life.id)} what the store does not"
    return None


def _is_as_new(stored: api.TaskStatus, told: api.TaskStatus) -> bool:
    """Return True if `stored` is at least as new as `told`, by state and then by timestamp."""
    if stored.state != told.state:
        return stored.state > told.state
    return stored == told or stored.timestamp_ns > told.timestamp_ns
