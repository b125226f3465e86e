"""Planted bugs in the handling of rejected transactions and requests."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

from swarm import api
from swarm.manager.core import requests
from swarm.manager.core.errors import rejection_error
from swarm.manager.core.store import Store, StoreChange
from swarm.manager.core.store.results import RequestMemory
from swarm.simulation.patching import Real, mutant


@mutant(Store._undo_changes)
def undo_forwards(real: Real, self: Store, done: list[StoreChange]) -> None:
    """Plant a bug that undoes a transaction's changes in forward instead of reverse order."""
    for change in done:
        row = change.row
        current = self._rows[change.table].get(row.id)
        if current is not change.old:
            self._swap_row(change.table, row.id, current, change.old)


@mutant(Store._undo_changes)
def undo_leaves_deleted(real: Real, self: Store, done: list[StoreChange]) -> None:
    """Plant a bug that doesn't restore deleted rows when a transaction is rolled back."""
    real(self, [change for change in done if change.new is not None])


@mutant(Store._undo_changes)
def undo_leaves_revision(real: Real, self: Store, done: list[StoreChange]) -> None:
    """Plant a bug that increments the store version even for a rejected transaction."""
    real(self, done)
    self._version += bool(done)


@mutant(Store._undo_changes)
def undo_leaves_index(real: Real, self: Store, done: list[StoreChange]) -> None:
    """Plant a bug in which a secret can't be found by name after its deletion is rolled back."""
    real(self, done)
    for change in done:
        if isinstance(change.old, api.Secret):
            name = change.old.spec.annotations.name
            for groups in self._indexes[api.Secret].values():
                groups.pop(name, None)


@mutant(Store._delete_row)
def deleted_then_refused(real: Real, self: Store, deletion: api.Deletion, *args: Any) -> None:
    """Plant a bug that deletes an in-use secret even though the request is rejected."""
    try:
        real(self, deletion, *args)
    finally:
        if (row := self.secret(deletion.id)) is not None and self.in_use_message(row):
            self._swap_row(deletion.table, row.id, row, None)


@mutant(requests._build_attempt)
def refusal_not_logged(
    real: Real,
    attempt_id: str,
    _store: Callable[[], Store],
    build: Callable[[], api.Transaction],
    *_: object,
) -> api.Transaction:
    """Plant a bug in which the leader rejects a request without recording it in the Raft log."""
    built = build()
    built.request_id = attempt_id
    return built


@mutant(RequestMemory.remember_result)
def refusal_not_remembered(
    real: Real, self: RequestMemory, request_id: str, result: api.Result, at_ns: int
) -> None:
    """Plant a bug that forgets rejected requests, so that a retry can get a different result."""
    if result.code == api.RESULT_OK:
        real(self, request_id, result, at_ns)


@mutant(requests.commit)
def refusal_tried_again(
    real: Real,
    request_id: str,
    store: Callable[[], Store],
    build: Callable[[], api.Transaction],
    caller: api.Caller,
    now_ns: int,
) -> Generator[api.Transaction, api.Result, api.Result]:
    """Plant a bug that retries a rejected request as if it had only hit a version conflict."""
    result = api.Result()
    for attempt_id in requests._attempt_ids(request_id):
        known = store().request_result(attempt_id) if attempt_id else None
        result = known or (yield requests._build_attempt(attempt_id, store, build, caller, now_ns))
        if result.code == api.RESULT_OK:
            return result
        if result.rejected and known is None:
            break
    raise rejection_error(result)


@mutant(requests._build_attempt)
def missing_not_logged(
    real: Real,
    attempt_id: str,
    store: Callable[[], Store],
    build: Callable[[], api.Transaction],
    caller: api.Caller,
    now_ns: int,
) -> api.Transaction:
    """Plant a bug that returns "not found" without recording the rejection in the Raft log."""
    built = real(attempt_id, store, build, caller, now_ns)
    if built.rejection.code == api.RESULT_NOT_FOUND:
        raise rejection_error(built.rejection)
    return built
