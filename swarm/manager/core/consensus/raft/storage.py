"""The Raft log in memory, from which a node reads."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

from swarm import api
from swarm.manager.core.consensus.raft.errors import (
    Compacted,
    RaftCorrupt,
    SnapshotOutOfDate,
    Unavailable,
)

NO_LIMIT = 2**64 - 1


class MemoryStorage:
    """An in-memory copy of the Raft log. The caller is responsible for writing the log to disk.

    Entries before `first_index()` have been compacted into the snapshot. Reading a missing entry
    raises Compacted or Unavailable. Returned entries must not be modified.
    """

    def __init__(self) -> None:
        self._hard_state = api.HardState()
        self._snapshot = api.Snapshot()
        # The first element is a dummy that holds the index and term of the last compacted entry.
        self._entries: list[api.Entry] = [api.Entry()]
        # The cumulative size of the log in bytes, for each element of `_entries`.
        self._size_up_to: list[int] = [0]

    def initial_state(self) -> tuple[api.HardState, api.ConfState]:
        """Return the saved hard state and configuration, which are empty for a new node."""
        return self._hard_state, self._snapshot.conf_state

    def set_hard_state(self, state: api.HardState) -> None:
        self._hard_state = state

    def entries(self, lo: int, hi: int, max_size: int) -> list[api.Entry]:
        """Return the entries in [lo, hi) that fit in `max_size` bytes, and at least one."""
        offset = self._entries[0].index
        if lo <= offset:
            raise Compacted(f"entry {lo} is compacted, the first one kept is {offset + 1}")
        if hi > self.last_index() + 1:
            raise Unavailable(f"entry {hi - 1} is not there, the last one is {self.last_index()}")
        chosen = self._entries[lo - offset : hi - offset]
        return chosen[: count_fitting(chosen, max_size)]

    def term(self, index: int) -> int:
        """Return the term at an index from `first_index() - 1` to `last_index()`."""
        position = index - self._entries[0].index
        if position < 0:
            raise Compacted(f"the term of entry {index} is compacted")
        if position >= len(self._entries):
            raise Unavailable(f"entry {index} is not there, the last one is {self.last_index()}")
        return self._entries[position].term

    def first_index(self) -> int:
        return self._entries[0].index + 1

    def last_index(self) -> int:
        """Return the index of the last entry, or `first_index() - 1` if the log is empty."""
        return self._entries[0].index + len(self._entries) - 1

    def size_between(self, after: int, to: int) -> int:
        """Return the size in bytes of the stored entries in the index range (after, to]."""
        offset = self._entries[0].index
        return self._size_up_to[to - offset] - self._size_up_to[max(0, after - offset)]

    def tail_start(self, size: int, to: int) -> int:
        """Return the lowest index i for which the entries in (i, to] fit in `size` bytes."""
        offset = self._entries[0].index
        least = self._size_up_to[to - offset] - size
        return offset + bisect_left(self._size_up_to, least, hi=to - offset)

    def snapshot(self) -> api.Snapshot:
        return self._snapshot

    def append(self, entries: Sequence[api.Entry]) -> None:
        """Append entries to the log, overwriting existing entries from the same index onwards.

        Entries that were already compacted are skipped. Raise RaftCorrupt if the log would have a
        gap.
        """
        first = self.first_index()
        entries = [entry for entry in entries if entry.index >= first]
        if not entries:
            return
        position = entries[0].index - self._entries[0].index
        if position > len(self._entries):
            raise RaftCorrupt(
                f"entry {entries[0].index} leaves a gap after {self.last_index()} in the log"
            )
        self._entries[position:] = entries
        sizes = accumulate(map(api.Entry.ByteSize, entries), initial=self._size_up_to[position - 1])
        self._size_up_to[position - 1 :] = sizes

    def apply_snapshot(self, snapshot: api.Snapshot) -> None:
        """Replace the log with a snapshot.

        Raise SnapshotOutOfDate if the stored snapshot is at least as recent.
        """
        if snapshot.index <= self._snapshot.index:
            raise SnapshotOutOfDate(
                f"snapshot at {snapshot.index} is not newer than the one at {self._snapshot.index}"
            )
        self._snapshot = snapshot
        self._entries = [api.Entry(index=snapshot.index, term=snapshot.term)]
        self._size_up_to = [0]

    def create_snapshot(self, index: int, conf_state: api.ConfState) -> None:
        """Record a snapshot at `index` without compacting the log.

        Raise SnapshotOutOfDate if the stored snapshot is at least as recent, and Unavailable if
        `index` is beyond the log.
        """
        if index <= self._snapshot.index:
            raise SnapshotOutOfDate(
                f"snapshot at {index} is not newer than the one at {self._snapshot.index}"
            )
        self._snapshot = api.Snapshot(index=index, term=self.term(index), conf_state=conf_state)

    def compact(self, index: int) -> None:
        """Drop the entries up to and including `index`, which a snapshot must cover.

        Raise Compacted if they are already gone, and Unavailable if `index` is beyond the log.
        """
        offset = self._entries[0].index
        if index <= offset:
            raise Compacted(f"entries up to {offset} are compacted already")
        term = self.term(index)
        del self._size_up_to[: index - offset]
        self._entries[: index - offset + 1] = [api.Entry(index=index, term=term)]


def entry_size(entry: api.Entry) -> int:
    """Return an entry's encoded size, without the cost of having protobuf encode it."""
    size = length = len(entry.data)
    for field in (entry.term, entry.index, entry.type, length):
        if field:  # protobuf omits zero, and writes other values as a tag and a varint
            size += 1 + (field.bit_length() + 6) // 7
    return size


def payload_size(entries: Sequence[api.Entry]) -> int:
    return sum([len(entry.data) for entry in entries])


def count_fitting(entries: Sequence[api.Entry], max_size: int) -> int:
    """Count how many leading entries fit in `max_size` bytes.

    The first entry always counts, even if it is too large.
    """
    size = 0
    for count, entry in enumerate(entries):
        size += entry_size(entry)
        if size > max_size and count:
            return count
    return len(entries)
