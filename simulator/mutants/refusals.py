"""Planted bugs in the handling of rejected transactions and requests."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

from simulator.patching import Real, mutant
from swarm import api
from swarm.manager.core.errors import rejection_error
from swarm.manager.core.requests import requests
from swarm.manager.core.store import Store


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
