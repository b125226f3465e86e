"""Objects that the leader leaves alone, because an exception came of deciding about them.

The cause of such an exception is stored, so the next leader would meet it as well: if it ended the
process, one bad object would end every manager in turn. `guard` names the object that is looked at,
catches the exception and puts the object in quarantine. All other work continues.

A change of the object lifts its quarantine. A new leader, and so a new version, tries it once too.

Exceptions in Raft, on the disk and while an entry is applied never come here. They end the process:
after one of them, this manager's log or store can't be trusted.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import TracebackType

from swarm import api
from swarm.manager.core.effects import Notice
from swarm.manager.core.store import Draft, StoreChange, StoreObject, View, noun_of, table_of

RowKey = tuple[api.Table.ValueType, str]

# What users read.
_MESSAGES: Mapping[int, str] = {
    api.TABLE_SERVICE: "in quarantine, so its tasks are left alone. Update it or remove it ({})",
    api.TABLE_NODE: "in quarantine, so it gets no new tasks. Update it or remove it ({})",
    api.TABLE_IMAGE: "in quarantine, so it isn't copied to nodes. Load it again or remove it ({})",
}

# Of an exception's text: it may quote a whole object.
REASON_CHARS_MAX = 300
# Places in the code whose traceback has been given: more are not remembered.
_PLACES_MAX = 1_000


@dataclass(frozen=True, slots=True)
class Failure:
    """One object that was put in quarantine. `is_new`: no exception came from the same line yet, so
    its traceback is worth a place in the log."""

    row: RowKey
    reason: str
    error: Exception
    is_new: bool

    def to_notice(self, view: View) -> Notice:
        """Return the line for the log."""
        table, key = self.row
        service = view.service(key) if table == api.TABLE_SERVICE else None
        name = f"{service.name} ({key})" if service is not None else key
        text = f"{noun_of(table)} {name} is in quarantine until it changes: {self.reason}"
        return Notice(text, self.error if self.is_new else None)


def reason_of(error: Exception) -> str:
    """Return the exception in one short line."""
    text = " ".join(str(error)[: 2 * REASON_CHARS_MAX].split())
    text = text.encode(errors="replace").decode()  # what is stored has to be UTF-8
    said = f"{type(error).__name__}: {text}" if text else type(error).__name__
    return said if len(said) <= REASON_CHARS_MAX else said[: REASON_CHARS_MAX - 3] + "..."


def subject_of(row: StoreObject) -> RowKey:
    """Return the object that a row belongs to: a task's is its service, a member's its node."""
    if isinstance(row, api.Task | api.ServiceRevision):
        return api.TABLE_SERVICE, row.service_id
    if isinstance(row, api.Member):
        return api.TABLE_NODE, row.node_id
    return table_of(row), row.id


def subject_of_change(change: StoreChange) -> RowKey:
    """Return the object that a change belongs to."""
    row = change.new if change.new is not None else change.old
    assert row is not None, "a change from nothing to nothing"
    return subject_of(row)


class Quarantine:
    def __init__(self) -> None:
        self._reasons: dict[RowKey, str] = {}
        self._fresh: list[Failure] = []
        self._places: set[tuple[str, int]] = set()
        # Rows whose stored mark may differ from `_reasons`.
        self._unwritten: dict[RowKey, None] = {}

    def guard(self, table: api.Table.ValueType, key: str) -> Guard:
        """Return a context that puts the object in quarantine if an exception leaves it."""
        return Guard(self, (table, key))

    def contains(self, table: api.Table.ValueType, key: str) -> bool:
        """Return True if the object is to be left alone."""
        return (table, key) in self._reasons

    def add_failure(self, row: RowKey, error: Exception) -> None:
        """Put an object in quarantine. Nothing is said again of one that is there already."""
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
        """Return what was put in quarantine since the last call."""
        fresh, self._fresh = self._fresh, []
        return fresh

    @property
    def failure_count(self) -> int:
        """How many `take_fresh` would return."""
        return len(self._fresh)

    def lift(self, row: RowKey) -> None:
        """Let go of an object: it is tried again."""
        self._reasons.pop(row, None)
        self._unwritten[row] = None

    def lift_if_changed(self, change: StoreChange) -> bool:
        """Let go of an object that somebody changed or removed. Return True if it was held."""
        row = change.new if change.new is not None else change.old
        assert row is not None, "a change from nothing to nothing"
        key = (change.table, row.id)
        if key not in self._reasons or not _is_changed(change.old, change.new):
            return False
        self.lift(key)
        return True

    # What users see of it

    @property
    def has_unwritten(self) -> bool:
        return bool(self._unwritten)

    def retry_marked(self, row: api.Service | api.Node | api.Image) -> bool:
        """Follow a new leader's start: the mark of an earlier one goes unless this one fails too.
        Return True if there is a mark."""
        has_mark = row.HasField("quarantine")
        if has_mark:
            self.check_mark(row)
        return has_mark

    def check_mark(self, row: api.Service | api.Node | api.Image) -> None:
        """Compare the stored mark with what is known here, in the next `write_marks`."""
        self._unwritten[table_of(row), row.id] = None

    def write_marks(self, draft: Draft, now_ns: int) -> None:
        """Store why objects are in quarantine, and clear the marks of those that are not."""
        for key in self._unwritten:
            row = _marked_row(draft, key)
            reason = _MESSAGES[key[0]].format(self._reasons[key]) if key in self._reasons else ""
            if row is None or row.quarantine.reason == reason:
                continue
            changed = type(row)()
            changed.CopyFrom(row)  # type: ignore[arg-type]  # same type by construction
            changed.ClearField("quarantine")
            if reason:
                changed.quarantine.reason, changed.quarantine.since_ns = reason, now_ns
            draft.replace(changed)
        self._unwritten.clear()


class Guard:
    """See `Quarantine.guard`. `failed` is True after an exception."""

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
    """Return the file and line that raised it."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    if traceback is None:
        return type(error).__name__, 0
    return traceback.tb_frame.f_code.co_filename, traceback.tb_lineno


def _is_changed(old: StoreObject | None, new: StoreObject | None) -> bool:
    """Return True for a change that is not the leader's own: it may have removed the cause."""
    if isinstance(old, api.Service) and isinstance(new, api.Service):
        # An update to the same spec clears the mark.
        cleared = old.HasField("quarantine") and not new.HasField("quarantine")
        return cleared or old.revision != new.revision
    if isinstance(old, api.Node) and isinstance(new, api.Node):
        return old.spec != new.spec or old.description != new.description
    if isinstance(old, api.Image) and isinstance(new, api.Image):
        return old.names != new.names
    return True


def _marked_row(draft: Draft, key: RowKey) -> api.Service | api.Node | api.Image | None:
    readers: Mapping[int, Callable[[str], api.Service | api.Node | api.Image | None]] = {
        api.TABLE_SERVICE: draft.service,
        api.TABLE_NODE: draft.node,
        api.TABLE_IMAGE: draft.image,
    }
    read = readers.get(key[0])
    return read(key[1]) if read is not None else None
