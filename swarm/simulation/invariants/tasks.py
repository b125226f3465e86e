"""Invariants for task states and the status reports that change them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby

from swarm import api
from swarm.manager.core.store import SlotKey, StoreChange, slot_key
from swarm.simulation.trace_format import short_id, state
from swarm.simulation.violation import Violation


class TaskInvariants:
    """Checks that task states only advance and that no slot has duplicate active tasks."""

    def __init__(self) -> None:
        # For each (slot, revision), maps the ID of each active task to the task that it replaces.
        self._wanted: dict[tuple[SlotKey, int], dict[str, str]] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for _, transaction in groupby(changes, lambda change: change.revision):
            self._check_transaction(list(transaction))

    def _check_transaction(self, changes: Iterable[StoreChange]) -> None:
        touched: dict[tuple[SlotKey, int], None] = {}
        for change in changes:
            old, new = change.old, change.new
            if isinstance(old, api.Task) or isinstance(new, api.Task):
                before = old if isinstance(old, api.Task) else None
                after = new if isinstance(new, api.Task) else None
                self._track_task(before, after, touched)
        for slot, revision in touched:
            self._check_slot(slot, revision)

    def _track_task(
        self,
        old: api.Task | None,
        new: api.Task | None,
        touched: dict[tuple[SlotKey, int], None],
    ) -> None:
        if old is not None and new is not None:
            _check_progress(old, new)
        if old is not None and _is_active(old):
            self._wanted[slot_key(old), old.revision].pop(old.id, None)
        if new is not None and _is_active(new):
            key = (slot_key(new), new.revision)
            self._wanted.setdefault(key, {})[new.id] = new.replaces
            touched[key] = None

    def _check_slot(self, slot: SlotKey, revision: int) -> None:
        tasks = self._wanted[slot, revision]
        ids = [task_id for task_id in tasks if task_id not in tasks.values()]
        if len(ids) > 1:
            raise Violation(
                "one task per slot and revision is wanted running",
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
