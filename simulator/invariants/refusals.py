"""Invariants for rejected requests.

A rejected transaction changes nothing. The rejection is logged before the client is told, and a
retry gets the same response.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence

from simulator.violation import Violation
from simulator.world.control import Done, Outcome, Refused
from swarm import api
from swarm.manager.core.consensus.consensus import AppliedEntry
from swarm.manager.core.store import Store, StoreChange
from swarm.manager.core.store.kinds import TABLES, StoreObject

_NO_TRACES = "a refused transaction leaves no traces"
# Verifying the store's indexes is slow, so do it at most this many times per simulation.
_INDEXES_CHECKED_MAX = 3
# Search this many recent watch events for traces of a rejected transaction.
_CHANGES_COMPARED = 20

_Rows = Mapping[api.Table.ValueType, dict[str, StoreObject]]


class RejectionInvariants:
    """Checks that a rejected request leaves the store unchanged, by comparing it with a copy."""

    def __init__(self, refused_requests: Mapping[str, None]) -> None:
        """Keep a reference to `refused_requests`, to which the caller adds rejected IDs."""
        self._refused_requests = refused_requests
        self._rows: _Rows = {}
        self._revision = 0
        self._newest: deque[StoreChange] = deque(maxlen=_CHANGES_COMPARED)
        self._to_compare = False
        self._indexes_checked = 0

    def begin(self, rows: Iterable[Sequence[StoreObject]], revision: int) -> None:
        """Reset our copy of the store to `rows`, which has one list of rows per table."""
        self._rows = _by_id(rows)
        self._revision = revision
        self._newest.clear()

    def on_applied(self, entry: AppliedEntry) -> None:
        """Apply a newly committed log entry to our copy of the store."""
        for change in entry.changes:
            row = change.row
            if change.new is not None:
                self._rows[change.table][row.id] = change.new
            else:
                del self._rows[change.table][row.id]
            self._revision = change.store_version
        self._newest.extend(entry.changes)
        if any(result.code != api.RESULT_OK for result in entry.results):
            self._to_compare = True

    def compare_store(self, store: Store) -> None:
        """Check that an up-to-date store shows no trace of a rejected transaction."""
        if not self._to_compare:
            return
        self._to_compare = False
        if store.store_version != self._revision:
            raise Violation(
                _NO_TRACES, f"revision {store.store_version} instead of {self._revision}"
            )
        found = _by_id(store.snapshot(0, 0, api.ConfState()).rows)
        for table, rows in self._rows.items():
            if found[table] != rows:
                raise Violation(_NO_TRACES, _describe_diff(table, found[table], rows))
        if list(found[api.TABLE_TASK]) != list(self._rows[api.TABLE_TASK]):
            raise Violation(_NO_TRACES, "tasks are not in the order in which they came in")
        kept = [_change_key(change) for change in store.changes_kept()[-_CHANGES_COMPARED:]]
        newest = [_change_key(change) for change in self._newest]
        both = min(len(kept), len(newest))
        if both and kept[-both:] != newest[-both:]:
            raise Violation(_NO_TRACES, "a watch would be told of changes that were not made")
        if self._indexes_checked < _INDEXES_CHECKED_MAX:
            self._indexes_checked += 1
            check_indexes(store)

    def check_answer(self, request_id: str, outcome: Outcome) -> None:
        """Check that a rejection sent to a client is recorded in the log."""
        if not isinstance(outcome, Refused) or outcome.is_invalid:
            return
        if not any(f"{request_id}#{n}" in self._refused_requests for n in range(10)):
            raise Violation(
                "a refusal is in the log before a client is told",
                f"{request_id} was refused: {outcome.message}",
            )

    def check_repeat(self, request_id: str, first: Outcome, again: Outcome) -> None:
        """Check that a repeated request gets the same response as the original."""
        same = first == again
        if isinstance(first, Refused) and first.is_invalid:
            same = isinstance(again, Refused)
        if not same and isinstance(again, Done | Refused):
            raise Violation(
                "a repeated request gets the same answer", f"{request_id}: {first}, then {again}"
            )


def check_indexes(store: Store) -> None:
    """Check that the store's indexes and digests match its rows."""
    try:
        store.check()
    except AssertionError as error:
        raise Violation("indexes and digests match the rows", str(error)) from error


def _by_id(rows: Iterable[Sequence[StoreObject]]) -> _Rows:
    tables = zip(TABLES, rows, strict=True)
    return {table: {row.id: row for row in rows} for table, rows in tables}


def _describe_diff(
    table: api.Table.ValueType, found: dict[str, StoreObject], rows: dict[str, StoreObject]
) -> str:
    keys = [key for key in {**rows, **found} if found.get(key) != rows.get(key)]
    return f"in {api.Table.Name(table)} {', '.join(keys[:3])} is not as the log's changes made it"


def _change_key(change: StoreChange) -> tuple[int, int, str]:
    return change.store_version, change.table, change.row.id
