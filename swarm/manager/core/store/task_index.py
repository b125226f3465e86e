"""Indexes of tasks by service, slot, node and pending work.

Tasks change far more often than other objects, so their indexes are written by hand for speed. Each
update takes constant time.
"""

from collections.abc import Callable, Hashable
from typing import TypeVar

from swarm import api
from swarm.model.services.tasks import SlotKey, slot_key

_Key = TypeVar("_Key", bound=Hashable)


def is_unassigned(state: int, desired: int) -> bool:
    return state < api.TASK_STATE_ASSIGNED and desired <= api.TASK_STATE_RUNNING


def is_delayed(state: int, desired: int) -> bool:
    return desired == api.TASK_STATE_READY and state <= api.TASK_STATE_RUNNING


def is_to_reap(state: int, desired: int) -> bool:
    """Return True if the task is no longer needed and can't have a running container."""
    if state < api.TASK_STATE_ASSIGNED:
        return desired >= api.TASK_STATE_SHUTDOWN
    return desired == api.TASK_STATE_REMOVE and state > api.TASK_STATE_RUNNING


def is_to_restart(state: int, desired: int) -> bool:
    return state > api.TASK_STATE_RUNNING and desired <= api.TASK_STATE_RUNNING


class TaskIndex:
    def __init__(self) -> None:
        self.of_service: dict[str, dict[str, api.Task]] = {}
        self.of_node: dict[str, dict[str, api.Task]] = {}
        self.of_slot: dict[SlotKey, dict[str, api.Task]] = {}
        self.unassigned: dict[str, api.Task] = {}
        self.delayed: dict[str, api.Task] = {}
        self.to_reap: dict[str, api.Task] = {}
        self.ended_wanted: dict[str, api.Task] = {}
        self.over_history: dict[SlotKey, None] = {}
        self._history_limit: int | None = None
        self._buckets: tuple[tuple[dict[str, api.Task], Callable[[int, int], bool]], ...] = (
            (self.unassigned, is_unassigned),
            (self.delayed, is_delayed),
            (self.to_reap, is_to_reap),
            (self.ended_wanted, is_to_restart),
        )

    def move_task(self, key: str, old: api.Task | None, new: api.Task | None) -> None:
        old_slot = slot_key(old) if old is not None else None
        new_slot = slot_key(new) if new is not None else None
        _move_to_group(
            self.of_service,
            key,
            old_slot.service_id if old_slot else None,
            new_slot.service_id if new_slot else None,
            new,
        )
        _move_to_group(self.of_slot, key, old_slot, new_slot, new)
        _move_to_group(
            self.of_node,
            key,
            old.node_id or None if old is not None else None,
            new.node_id or None if new is not None else None,
            new,
        )
        if old_slot != new_slot:
            for slot in (old_slot, new_slot):
                if slot is not None:
                    self._check_history(slot)
        self._update_buckets(key, new)

    def set_history_limit(self, limit: int | None) -> None:
        """Set how many tasks are kept in each replica's history.

        None or a negative limit keeps all tasks. Changing the limit rescans every replica.
        """
        if limit is not None:
            limit = None if limit < 0 else max(limit, 1)
        if limit == self._history_limit:
            return
        self._history_limit = limit
        self.over_history.clear()
        for slot in self.of_slot:
            self._check_history(slot)

    def _check_history(self, slot: SlotKey) -> None:
        limit = self._history_limit
        if limit is not None and len(self.of_slot.get(slot, ())) > limit:
            self.over_history[slot] = None
        else:
            self.over_history.pop(slot, None)

    def _update_buckets(self, key: str, new: api.Task | None) -> None:
        if new is None:
            for bucket, _ in self._buckets:
                bucket.pop(key, None)
            return
        state, desired = new.status.state, new.desired_state
        for bucket, belongs in self._buckets:
            if belongs(state, desired):
                bucket[key] = new
            else:
                bucket.pop(key, None)


def _move_to_group(
    groups: dict[_Key, dict[str, api.Task]],
    key: str,
    old_group: _Key | None,
    new_group: _Key | None,
    new: api.Task | None,
) -> None:
    if old_group is not None and old_group != new_group:
        rest = groups[old_group]
        del rest[key]
        if not rest:
            del groups[old_group]
    if new_group is not None and new is not None:
        group = groups.get(new_group)
        if group is None:
            groups[new_group] = {key: new}
        else:
            group[key] = new
