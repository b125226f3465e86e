"""Invariants for task states and the status reports that change them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from simulator.invariants.mirror import split_transactions, task_updates
from simulator.trace import short_id, state
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import Store, StoreChange
from swarm.model.services.tasks import SlotKey, slot_key
from swarm.worker.core.state_machine import AgentCore


class TaskInvariants:
    """Checks that task states only advance and that no replica has duplicate active tasks."""

    def __init__(self) -> None:
        # Records each active task's predecessor, grouped by replica and service revision.
        self._wanted: dict[tuple[SlotKey, int], dict[str, str]] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for transaction in split_transactions(changes):
            self._check_transaction(transaction)

    def _check_transaction(self, changes: Sequence[StoreChange]) -> None:
        for old, new in task_updates(changes):
            _check_progress(old, new)
        touched: dict[tuple[SlotKey, int], None] = {}
        for change in changes:
            if isinstance(old := change.old, api.Task) and _is_active(old):
                self._wanted[slot_key(old), old.revision].pop(old.id, None)
            if isinstance(new := change.new, api.Task) and _is_active(new):
                key = (slot_key(new), new.revision)
                self._wanted.setdefault(key, {})[new.id] = new.stranded_id or new.replaces
                touched[key] = None
        for slot, revision in touched:
            self._check_slot(slot, revision)

    def _check_slot(self, slot: SlotKey, revision: int) -> None:
        tasks = self._wanted[slot, revision]
        ids = [task_id for task_id in tasks if task_id not in tasks.values()]
        if len(ids) > 1:
            raise Violation(
                "one task per slot and revision is active",
                f"slot {short_id(slot.service_id)}.{slot.slot}{slot.node_id} r{revision} has "
                f"{', '.join(map(short_id, ids))}",
            )


def _check_progress(old: api.Task, new: api.Task) -> None:
    if new.status.state < old.status.state or new.desired_state < old.desired_state:
        raise Violation(
            "no task's state goes back",
            f"task {short_id(new.id)} from {state(old.desired_state)}<-{state(old.status.state)} "
            f"to {state(new.desired_state)}<-{state(new.status.state)}",
        )
    if old.node_id and new.node_id != old.node_id:
        raise Violation("a task stays on its node", f"{new.id}: {old.node_id} to {new.node_id}")


def _is_active(task: api.Task) -> bool:
    return (
        task.desired_state == api.TASK_STATE_RUNNING and task.status.state <= api.TASK_STATE_RUNNING
    )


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
        """Check that every acknowledged task status has been committed or superseded."""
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
    """Return True if the stored task status is at least as recent as the reported one."""
    if stored.state != told.state:
        return stored.state > told.state
    is_leaders = stored.state == api.TASK_STATE_ORPHANED
    return is_leaders or stored == told or stored.timestamp_ns > told.timestamp_ns
