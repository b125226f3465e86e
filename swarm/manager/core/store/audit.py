"""The audit log, which says who did what. It is part of the replicated state."""

from collections import deque
from collections.abc import Iterable
from itertools import takewhile
from typing import NamedTuple
from unicodedata import ucd_3_2_0

from swarm import api
from swarm.manager.core.store.audit_endings import Ending
from swarm.model.limits import AUDIT_DETAILS_BYTES_MAX, AUDIT_RECORDS_MAX
from swarm.model.messages import copy_with
from swarm.model.text import blank_unprintable
from swarm.security.redaction import redact_tokens


def author_of(caller: api.Caller) -> str:
    """Return the key under which a caller is limited. All callers of one other kind share a key."""
    return caller.user_id or str(caller.kind)


def clean_details(details: str) -> str:
    """Return the text without tokens and control characters, and cut to a record's size."""
    data = blank_unprintable(redact_tokens(details)[: AUDIT_DETAILS_BYTES_MAX + 1]).encode()
    if len(data) > AUDIT_DETAILS_BYTES_MAX:
        data = data[: AUDIT_DETAILS_BYTES_MAX - 4] + b" ..."
    return data.decode(errors="ignore")


def _drop_new_characters(text: str) -> str:
    """Replace what Python's versions may classify differently, so that all managers agree."""
    return "".join("?" if ucd_3_2_0.category(char) == "Cn" else char for char in text)


class StoredRecord(NamedTuple):
    """An audit record. It is kept as bytes, because a parsed protobuf takes more memory."""

    number: int
    author: str
    written: bytes
    awaited: tuple[str, ...]

    @staticmethod
    def from_message(record: api.AuditRecord) -> "StoredRecord":
        author, written = author_of(record.caller), record.SerializeToString()
        return StoredRecord(record.number, author, written, tuple(record.awaited))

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
        # Maps the key of each work in progress to the record that has started it.
        self.number_by_awaited: dict[str, int] = {}

    def append_record(self, record: api.AuditRecord, at_ns: int) -> None:
        # Only one record may await a key, or a loaded snapshot could choose the other one.
        self.record_endings(map(Ending, record.awaited), at_ns)
        numbered = copy_with(record, number=self.last_number + 1, at_ns=at_ns)
        self.load_records([StoredRecord.from_message(numbered)])
        if len(self._record_by_number) > AUDIT_RECORDS_MAX:
            self._forget_record()

    def record_endings(self, endings: Iterable[Ending], at_ns: int) -> None:
        """Stop awaiting this work, and append its results in the names of those who started it."""
        for key, result, details in endings:
            if (number := self.number_by_awaited.pop(key, None)) is None:
                continue
            start = self._record_by_number[number].to_message()
            start.awaited.remove(key)
            self._record_by_number[number] = StoredRecord.from_message(start)
            if result != api.AUDIT_RESULT_OK:
                ending = copy_with(start, result=result, start_number=number)
                ending.details = clean_details(_drop_new_characters(details))
                ending.ClearField("awaited")
                self.append_record(ending, at_ns)

    def load_records(self, records: Iterable[StoredRecord]) -> None:
        """Add records that already have their numbers, oldest first."""
        for record in records:
            self.last_number = record.number
            self._record_by_number[record.number] = record
            self._numbers_by_author.setdefault(record.author, deque()).append(record.number)
            for key in record.awaited:
                self.number_by_awaited[key] = record.number

    def _forget_record(self) -> None:
        # The age decides a tie, because the authors' order depends on when a snapshot was loaded.
        numbers = max(self._numbers_by_author.values(), key=lambda own: (len(own), -own[0]))
        forgotten = self._record_by_number.pop(numbers.popleft())
        for key in forgotten.awaited:
            self.number_by_awaited.pop(key, None)
        if not numbers:
            del self._numbers_by_author[forgotten.author]

    def all_records(self) -> list[StoredRecord]:
        return list(self._record_by_number.values())

    def records_after(self, number: int) -> list[StoredRecord]:
        """Return the records with a higher number, oldest first."""
        newest_first = reversed(self._record_by_number.values())
        return list(takewhile(lambda record: record.number > number, newest_first))[::-1]
