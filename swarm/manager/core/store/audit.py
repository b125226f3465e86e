"""The audit log, which says who did what. It is part of the replicated state."""

from collections import deque
from collections.abc import Iterable
from itertools import takewhile
from typing import NamedTuple

from swarm import api
from swarm.model.limits import AUDIT_RECORDS_MAX
from swarm.model.messages import copy_with


def author_of(caller: api.Caller) -> str:
    """Return the key under which a caller is limited. All callers of one other kind share a key."""
    return caller.user_id or str(caller.kind)


class StoredRecord(NamedTuple):
    """An audit record. It is kept as bytes, because a parsed protobuf takes more memory."""

    number: int
    author: str
    written: bytes

    @staticmethod
    def from_message(record: api.AuditRecord) -> "StoredRecord":
        return StoredRecord(record.number, author_of(record.caller), record.SerializeToString())

    def to_message(self) -> api.AuditRecord:
        return api.AuditRecord.FromString(self.written)


class AuditLog:
    """The newest AUDIT_RECORDS_MAX records.

    If the log is full, the author with the most records loses the oldest one. So a flood can't push
    out the records of an author who has fewer.
    """

    def __init__(self) -> None:
        self.last_number = 0
        self._record_by_number: dict[int, StoredRecord] = {}
        self._numbers_by_author: dict[str, deque[int]] = {}

    def append_record(self, record: api.AuditRecord, at_ns: int) -> None:
        numbered = copy_with(record, number=self.last_number + 1, at_ns=at_ns)
        self.load_records([StoredRecord.from_message(numbered)])
        if len(self._record_by_number) > AUDIT_RECORDS_MAX:
            self._forget_record()

    def load_records(self, records: Iterable[StoredRecord]) -> None:
        """Add records that already have their numbers, oldest first."""
        for record in records:
            self.last_number = record.number
            self._record_by_number[record.number] = record
            self._numbers_by_author.setdefault(record.author, deque()).append(record.number)

    def _forget_record(self) -> None:
        # The age decides a tie, because the authors' order depends on when a snapshot was loaded.
        numbers = max(self._numbers_by_author.values(), key=lambda own: (len(own), -own[0]))
        forgotten = self._record_by_number.pop(numbers.popleft())
        if not numbers:
            del self._numbers_by_author[forgotten.author]

    def all_records(self) -> list[StoredRecord]:
        return list(self._record_by_number.values())

    def records_after(self, number: int) -> list[StoredRecord]:
        """Return the records with a higher number, oldest first."""
        newest_first = reversed(self._record_by_number.values())
        return list(takewhile(lambda record: record.number > number, newest_first))[::-1]
