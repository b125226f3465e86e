"""Quarantine objects that raise exceptions, so that one bad object can't stop the cluster.

The cause of such an exception is in the store, so it would crash every leader in turn. Instead,
`Quarantine.guard` catches it and the leader skips that object from then on. The object is retried
when it changes or a new leader is elected.

Exceptions from Raft, the disk or applying an entry are not caught. They end the process, because
the manager's log or store can no longer be trusted.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import TracebackType

from swarm import api
from swarm.manager.core.effects import Notice
from swarm.manager.core.store import (
    Draft,
    RowKey,
    StoreChange,
    StoreObject,
    View,
    noun_of,
    table_of,
)
from swarm.manager.core.store.kinds import KIND_BY_TABLE
from swarm.model.messages import copy_with

# Users see these messages in the status of a quarantined object.
_MESSAGES: Mapping[int, str] = {
    api.TABLE_SERVICE: "in quarantine, so its tasks are left alone. Update it or remove it ({})",
    api.TABLE_NODE: "in quarantine, so it gets no new tasks. Update it or remove it ({})",
    api.TABLE_IMAGE: "in quarantine, so it isn't copied to nodes. Load it again or remove it ({})",
}

# Exception messages are truncated, because they may quote a whole object.
REASON_CHARS_MAX = 300
# Tracebacks are logged for at most this many distinct source lines.
_PLACES_MAX = 1_000


@dataclass(frozen=True, slots=True)
class Failure:
    """The exception that caused an object to be quarantined.

    `is_new` is True the first time a given source line raises. The traceback is logged only then.
    """

    row: RowKey
    reason: str
    error: Exception
    is_new: bool

    def to_notice(self, view: View) -> Notice:
        """Return the log message that reports this failure."""
        table, key = self.row
        service = view.service(key) if table == api.TABLE_SERVICE else None
        name = f"{service.name} ({key})" if service is not None else key
        text = f"{noun_of(table)} {name} is in quarantine until it changes: {self.reason}"
        return Notice(text, self.error if self.is_new else None)


def reason_of(error: Exception) -> str:
    """Format an exception as one short line."""
    text = " ".join(str(error)[: 2 * REASON_CHARS_MAX].split())
    text = text.encode(errors="replace").decode()  # Protobuf strings must be valid UTF-8.
    reason = f"{type(error).__name__}: {text}" if text else type(error).__name__
    return reason if len(reason) <= REASON_CHARS_MAX else reason[: REASON_CHARS_MAX - 3] + "..."


def subject_of(row: StoreObject) -> RowKey:
    """Return the object to quarantine if processing `row` fails.

    For a task or a revision, this is its service. For a Raft member, it is its node.
    """
    if isinstance(row, api.Task | api.ServiceRevision):
        return api.TABLE_SERVICE, row.service_id
    if isinstance(row, api.Member):
        return api.TABLE_NODE, row.node_id
    return table_of(row), row.id


class Quarantine:
    def __init__(self) -> None:
        self._reasons: dict[RowKey, str] = {}
        self._fresh: list[Failure] = []
        self._places: set[tuple[str, int]] = set()
        # The stored `quarantine` field of these objects may be out of date.
        self._unwritten: dict[RowKey, None] = {}

    def guard(self, table: api.Table.ValueType, key: str) -> Guard:
        """Return a context manager that catches exceptions and quarantines the given object."""
        return Guard(self, (table, key))

    def contains(self, table: api.Table.ValueType, key: str) -> bool:
        return (table, key) in self._reasons

    def add_failure(self, row: RowKey, error: Exception) -> None:
        """Put an object in quarantine unless it is already there."""
        if row in self._reasons:
            return
        place = _origin_of(error)
        is_new = place not in self._places and len(self._places) < _PLACES_MAX
        if is_new:
            self._places.add(place)
        reason = self._reasons[row] = reason_of(error)
        self._fresh.append(Failure(row, reason, error, is_new))
        self._unwritten[row] = None

    def pop_failures(self) -> list[Failure]:
        """Return the failures recorded since the last call."""
        fresh, self._fresh = self._fresh, []
        return fresh

    @property
    def failure_count(self) -> int:
        """The number of failures that `pop_failures` would return."""
        return len(self._fresh)

    def lift(self, row: RowKey) -> None:
        """Release an object from quarantine so that it is retried."""
        self._reasons.pop(row, None)
        self._unwritten[row] = None

    def lift_if_changed(self, change: StoreChange) -> bool:
        """Release a quarantined object that was updated or removed. Return True if released."""
        key = (change.table, change.row.id)
        if key not in self._reasons or not _is_changed(change.old, change.new):
            return False
        self.lift(key)
        return True

    @property
    def has_unwritten(self) -> bool:
        return bool(self._unwritten)

    def retry_marked(self, row: api.Service | api.Node | api.Image) -> bool:
        """Return True if a previous leader quarantined the object.

        The object is retried, and its `quarantine` field is cleared unless it fails again.
        """
        has_mark = row.HasField("quarantine")
        if has_mark:
            self.check_mark(row)
        return has_mark

    def check_mark(self, row: api.Service | api.Node | api.Image) -> None:
        """Schedule a check that the object's stored `quarantine` field is up to date."""
        self._unwritten[table_of(row), row.id] = None

    def write_marks(self, draft: Draft, now_ns: int) -> None:
        """Set or clear the stored `quarantine` field of objects whose status has changed."""
        for key in self._unwritten:
            row = _marked_row(draft, key)
            if row is None:
                continue
            reason = _MESSAGES[key[0]].format(self._reasons[key]) if key in self._reasons else ""
            if row.quarantine.reason == reason:
                continue
            changed = copy_with(row)
            changed.ClearField("quarantine")
            if reason:
                changed.quarantine.reason, changed.quarantine.since_ns = reason, now_ns
            draft.replace(changed)
        self._unwritten.clear()


class Guard:
    """The context manager returned by `Quarantine.guard`. It sets `failed` on an exception."""

    __slots__ = ("_quarantine", "_row", "failed")

    def __init__(self, quarantine: Quarantine, row: RowKey) -> None:
        self._quarantine, self._row = quarantine, row
        self.failed = False

    def __enter__(self) -> Guard:
        return self

    def __exit__(
        self, _kind: object, error: BaseException | None, _traceback: TracebackType | None
    ) -> bool:
        if isinstance(error, Exception):
            self.failed = True
            self._quarantine.add_failure(self._row, error)
        return self.failed


def _origin_of(error: Exception) -> tuple[str, int]:
    """Return the file and line at which an exception was raised."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    if traceback is None:
        return type(error).__name__, 0
    return traceback.tb_frame.f_code.co_filename, traceback.tb_lineno


def _is_changed(old: StoreObject | None, new: StoreObject | None) -> bool:
    """Return True if a user or an agent has changed the object, so it is worth retrying."""
    if isinstance(old, api.Service) and isinstance(new, api.Service):
        # Resubmitting an unchanged spec clears the `quarantine` field, which also triggers a retry.
        cleared = old.HasField("quarantine") and not new.HasField("quarantine")
        return cleared or old.revision != new.revision
    if isinstance(old, api.Node) and isinstance(new, api.Node):
        return old.spec != new.spec or old.description != new.description
    if isinstance(old, api.Image) and isinstance(new, api.Image):
        return old.names != new.names
    return True


def _marked_row(draft: Draft, key: RowKey) -> api.Service | api.Node | api.Image | None:
    row = draft.get(KIND_BY_TABLE[key[0]].row_type, key[1])
    return row if isinstance(row, api.Service | api.Node | api.Image) else None
