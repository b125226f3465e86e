"""Where the core reads the log from: the port, and an implementation in memory."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Protocol

from swarm import api
from swarm.manager.core.raft.entries import count_fitting
from swarm.manager.core.raft.errors import Compacted, RaftCorrupt, SnapshotOutOfDate, Unavailable


class Storage(Protocol):
    """The part of the log that was handed to the driver, as the core reads it.

    Indexes up to `first_index() - 1` are in the snapshot. Returned entries are shared and must
    not be changed by anybody.
    """

    def initial_state(self) -> tuple[api.HardState, api.ConfState]:
        """What was saved when the node last ran; empty messages for a new node."""
        ...

    def entries(self, lo: int, hi: int, max_size: int) -> list[api.Entry]:
        """Entries of [lo, hi) that fit in `max_size` bytes, one at least.

        Raises Compacted or Unavailable when the range is not all there.
        """
        ...

    def term(self, index: int) -> int:
        """Term of the entry at `index`, which may be `first_index() - 1`.

        Raises Compacted or Unavailable.
        """
        ...

    def first_index(self) -> int:
        """Index of the first entry that is kept."""
        ...

    def last_index(self) -> int:
        """Index of the last entry, `first_index() - 1` when there is none."""
        ...

    def snapshot(self) -> api.Snapshot:
        """The newest snapshot. Raises SnapshotTemporarilyUnavailable while one is being made."""
        ...


class MemoryStorage:
    """A Storage in memory, which a driver keeps beside its files and fills with the same calls.

    The dictionary of what is durable is the driver's; this class only answers quickly.
    """

    def __init__(self) -> None:
        self._hard_state = api.HardState()
        self._snapshot = api.Snapshot()
        # The entry before the first one: its index and term are still asked for.
        self._entries: list[api.Entry] = [api.Entry()]
        # Bytes of all entries that there ever were, up to and including each of `_entries`.
        self._size_up_to: list[int] = [0]

    def initial_state(self) -> tuple[api.HardState, api.ConfState]:
        return self._hard_state, self._snapshot.conf_state

    def set_hard_state(self, state: api.HardState) -> None:
        """Remember what a Ready said."""
        self._hard_state = state

    def entries(self, lo: int, hi: int, max_size: int) -> list[api.Entry]:
        offset = self._entries[0].index
        if lo <= offset:
            raise Compacted(f"entry {lo} is compacted, the first one kept is {offset + 1}")
        if hi > self.last_index() + 1:
            raise Unavailable(f"entry {hi - 1} is not there, the last one is {self.last_index()}")
        chosen = self._entries[lo - offset : hi - offset]
        return chosen[: count_fitting(chosen, max_size)]

    def term(self, index: int) -> int:
        position = index - self._entries[0].index
        if position < 0:
            raise Compacted(f"the term of entry {index} is compacted")
        if position >= len(self._entries):
            raise Unavailable(f"entry {index} is not there, the last one is {self.last_index()}")
        return self._entries[position].term

    def first_index(self) -> int:
        return self._entries[0].index + 1

    def last_index(self) -> int:
        return self._entries[0].index + len(self._entries) - 1

    def size_between(self, after: int, to: int) -> int:
        """Return the bytes of the entries that are kept above `after` and up to `to`."""
        offset = self._entries[0].index
        return self._size_up_to[to - offset] - self._size_up_to[max(0, after - offset)]

    def tail_start(self, size: int, to: int) -> int:
        """Return the lowest index above which the entries up to `to` have at most `size` bytes."""
        offset = self._entries[0].index
        least = self._size_up_to[to - offset] - size
        return offset + bisect_left(self._size_up_to, least, hi=to - offset)

    def snapshot(self) -> api.Snapshot:
        return self._snapshot

    def append(self, entries: Sequence[api.Entry]) -> None:
        """Add entries; a tail that they overwrite goes, what is compacted already stays out.

        Raises RaftCorrupt when they leave a gap.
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
        """Replace the whole log by a snapshot. Raises SnapshotOutOfDate for an older one."""
        if snapshot.index <= self._snapshot.index:
            raise SnapshotOutOfDate(
                f"snapshot at {snapshot.index} is not newer than the one at {self._snapshot.index}"
            )
        self._snapshot = snapshot
        self._entries = [api.Entry(index=snapshot.index, term=snapshot.term)]
        self._size_up_to = [0]

    def create_snapshot(
        self, index: int, conf_state: api.ConfState, data: bytes = b""
    ) -> api.Snapshot:
        """Remember the state at `index` as the newest snapshot; the entries stay until compacted.

        Raises SnapshotOutOfDate when there is one as new, Unavailable beyond the log.
        """
        if index <= self._snapshot.index:
            raise SnapshotOutOfDate(
                f"snapshot at {index} is not newer than the one at {self._snapshot.index}"
            )
        self._snapshot = api.Snapshot(
            index=index, term=self.term(index), conf_state=conf_state, data=data
        )
        return self._snapshot

    def compact(self, index: int) -> None:
        """Drop entries up to and including `index`, which a snapshot must hold.

        Raises Compacted when that has been done, Unavailable beyond the log.
        """
        offset = self._entries[0].index
        if index <= offset:
            raise Compacted(f"entries up to {offset} are compacted already")
        term = self.term(index)
        del self._size_up_to[: index - offset]
        self._entries[: index - offset + 1] = [api.Entry(index=index, term=term)]
