"""The most recent Raft log entries, which may not be on disk yet."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from swarm import api


@dataclass(slots=True)
class _Write:
    number: int
    last_index: int
    snapshot_index: int


class Unstable:
    """Holds new log entries and snapshots until they are on disk.

    If entries are overwritten while their disk write is in progress, finishing that write doesn't
    mark their replacements as durable. This holds even if a later leader restores identical entries
    (etcd-io/raft, async_storage_writes_append_aba_race).
    """

    __slots__ = ("_snapshot_handed_out", "_writes", "entries", "handed_out", "offset", "snapshot")

    def __init__(self, offset: int) -> None:
        self.offset = offset
        self.entries: list[api.Entry] = []
        self.snapshot: api.Snapshot | None = None
        # The index of the first entry whose disk write hasn't started yet.
        self.handed_out = offset
        self._snapshot_handed_out = False
        self._writes: deque[_Write] = deque()

    def last_index(self) -> int | None:
        """Return the last log index that isn't on disk yet, or None if the whole log is on disk."""
        if self.entries:
            return self.offset + len(self.entries) - 1
        return self.snapshot.index if self.snapshot is not None else None

    def term(self, index: int) -> int | None:
        """Return the term at `index` if that entry or snapshot isn't on disk yet, or else None."""
        position = index - self.offset
        if position >= 0:
            return self.entries[position].term if position < len(self.entries) else None
        snapshot = self.snapshot
        return snapshot.term if snapshot is not None and snapshot.index == index else None

    def next_entries(self) -> list[api.Entry]:
        """Return the entries whose disk write hasn't started yet."""
        return self.entries[self.handed_out - self.offset :]

    def has_next_entries(self) -> bool:
        return self.handed_out - self.offset < len(self.entries)

    def next_snapshot(self) -> api.Snapshot | None:
        """Return the pending snapshot, unless it is already being written to disk."""
        return None if self._snapshot_handed_out else self.snapshot

    def hand_out(self, number: int) -> None:
        """Record that disk write `number` covers all pending entries and any pending snapshot."""
        snapshot_index = 0
        if self.snapshot is not None and not self._snapshot_handed_out:
            snapshot_index = self.snapshot.index
            self._snapshot_handed_out = True
        last_index = 0
        if self.has_next_entries():
            self.handed_out = self.offset + len(self.entries)
            last_index = self.handed_out - 1
        if snapshot_index or last_index:
            self._writes.append(_Write(number, last_index, snapshot_index))

    def mark_durable(self, number: int) -> None:
        """Drop the entries and snapshot that the disk writes up to `number` have made durable."""
        last_index = 0
        while self._writes and self._writes[0].number <= number:
            write = self._writes.popleft()
            last_index = max(last_index, write.last_index)
            if self.snapshot is not None and self.snapshot.index == write.snapshot_index:
                self.snapshot = None
                self._snapshot_handed_out = False
        if last_index >= self.offset:
            del self.entries[: last_index + 1 - self.offset]
            self.offset = last_index + 1

    def append(self, entries: Sequence[api.Entry]) -> None:
        """Append entries, overwriting existing entries from the same index onwards."""
        first = entries[0].index
        assert first <= self.offset + len(self.entries), "entries leave a gap in the log"
        if first < self.offset + len(self.entries):
            self._truncate_from(first)
        self.entries.extend(entries)

    def restore(self, snapshot: api.Snapshot) -> None:
        """Replace all entries that aren't on disk yet with a snapshot."""
        self.offset = self.handed_out = snapshot.index + 1
        self.entries = []
        self.snapshot = snapshot
        self._snapshot_handed_out = False
        for write in self._writes:
            write.last_index = 0

    def _truncate_from(self, first: int) -> None:
        if first <= self.offset:
            self.entries = []
            self.offset = self.handed_out = first
        else:
            del self.entries[first - self.offset :]
            self.handed_out = min(self.handed_out, first)
        for write in self._writes:
            write.last_index = min(write.last_index, first - 1)
