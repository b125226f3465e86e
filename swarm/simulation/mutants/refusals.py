"""Bugs in what becomes of transactions and requests that are refused."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

from swarm import api
from swarm.manager.core import requests
from swarm.manager.core.store import Store, StoreChange
from swarm.manager.core.store.tables import Tables
from swarm.manager.core.store.verdicts import RequestMemory
from swarm.manager.core.validate import rejection_error
from swarm.simulation.mutants.patches import Maker, Patch

# pyright: reportPrivateUsage=false
# ruff: noqa: SLF001


def _undo_forwards() -> list[Patch]:
    """Changes are taken back in the order in which they were made."""

    def undo(self: Store, done: list[StoreChange]) -> None:
        for change in done:
            row = change.new or change.old
            assert row is not None
            current = self._rows[change.table].get(row.id)
            if current is not change.old:
                self._swap_row(change.table, row.id, current, change.old)

    return [(Store, "_undo_changes", undo)]


def _undo_leaves_deleted() -> list[Patch]:
    """Deletions are not taken back: they were thought to come last."""
    original = Store._undo_changes

    def undo(self: Store, done: list[StoreChange]) -> None:
        original(self, [change for change in done if change.new is not None])

    return [(Store, "_undo_changes", undo)]


def _undo_leaves_revision() -> list[Patch]:
    """A refused transaction uses up a revision of the store."""
    original = Store._undo_changes

    def undo(self: Store, done: list[StoreChange]) -> None:
        original(self, done)
        self._version += bool(done)

    return [(Store, "_undo_changes", undo)]


def _undo_leaves_index() -> list[Patch]:
    """A secret that comes back is not found by its name any more."""
    original = Store._undo_changes

    def undo(self: Store, done: list[StoreChange]) -> None:
        original(self, done)
        for change in done:
            if isinstance(change.old, api.Secret):
                name = change.old.spec.annotations.name
                self._file_index.ids_by_name.pop((change.table, name), None)

    return [(Store, "_undo_changes", undo)]


def _deleted_then_refused() -> list[Patch]:
    """A secret that is in use is deleted before the check, and does not come back."""
    hold = Tables._in_use_by

    def late(self: Any, row: Any) -> Any:
        found = hold(self, row)
        if found is not None and isinstance(row, api.Secret):
            table = next(t for t, rows in self._rows.items() if rows.get(row.id) is row)
            self._swap_row(table, row.id, row, None)
        return found

    return [(Tables, "_in_use_by", late)]


def _refusal_not_logged() -> list[Patch]:
    """What can't be done as things are is refused by the leader alone."""

    def transaction(
        attempt_id: str, _store: Callable[[], Store], build: Callable[[], api.Transaction]
    ) -> api.Transaction:
        built = build()
        built.request_id = attempt_id
        return built

    return [(requests, "_build_attempt", transaction)]


def _refusal_not_remembered() -> list[Patch]:
    """Requests are remembered only if they took effect."""
    remember = RequestMemory.remember_result

    def successes(self: RequestMemory, request_id: str, verdict: api.Verdict, at_ns: int) -> None:
        if verdict.code == api.VERDICT_OK:
            remember(self, request_id, verdict, at_ns)

    return [(RequestMemory, "remember_result", successes)]


def _refusal_tried_again() -> list[Patch]:
    """A refusal that was logged is taken for a conflict: the next attempt may succeed."""

    def commit(
        request_id: str, store: Callable[[], Store], build: Callable[[], api.Transaction]
    ) -> Generator[api.Transaction, api.Verdict, api.Verdict]:
        verdict = api.Verdict()
        for attempt_id in requests._attempt_ids(request_id):
            known = store().request_result(attempt_id) if attempt_id else None
            verdict = known or (yield requests._build_attempt(attempt_id, store, build))
            if verdict.code == api.VERDICT_OK:
                return verdict
            if verdict.refused and known is None:
                break
        raise rejection_error(verdict)

    return [(requests, "commit", commit)]


def _missing_not_logged() -> list[Patch]:
    """What names something that is not there is refused by the leader alone."""
    transaction = requests._build_attempt

    def early(
        attempt_id: str, store: Callable[[], Store], build: Callable[[], api.Transaction]
    ) -> api.Transaction:
        built = transaction(attempt_id, store, build)
        if built.refusal.code == api.VERDICT_NOT_FOUND:
            raise rejection_error(built.refusal)
        return built

    return [(requests, "_build_attempt", early)]


MAKERS: dict[str, Maker] = {
    "deleted-then-refused": _deleted_then_refused,
    "missing-not-logged": _missing_not_logged,
    "refusal-not-logged": _refusal_not_logged,
    "refusal-not-remembered": _refusal_not_remembered,
    "refusal-tried-again": _refusal_tried_again,
    "undo-forwards": _undo_forwards,
    "undo-leaves-deleted": _undo_leaves_deleted,
    "undo-leaves-index": _undo_leaves_index,
    "undo-leaves-revision": _undo_leaves_revision,
}
