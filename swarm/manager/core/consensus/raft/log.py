"""The Raft log, which combines stored entries with those that aren't durable yet."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from swarm import api
from swarm.manager.core.consensus.raft.errors import Compacted, RaftCorrupt, Unavailable
from swarm.manager.core.consensus.raft.storage import (
    NO_LIMIT,
    MemoryStorage,
    count_fitting,
    entry_size,
    payload_size,
)
from swarm.manager.core.consensus.raft.unstable import Unstable


class RaftLog:
    """The Raft log and its indexes, with applied <= applying <= committed <= last index.

    Entries up to `applying` have been passed to the application, which has finished those up to
    `applied`. The unfinished entries are limited to `max_applying_size` bytes or one batch.
    """

    def __init__(self, storage: MemoryStorage, max_applying_size: int = NO_LIMIT) -> None:
        self.storage = storage
        self.unstable = Unstable(storage.last_index() + 1)
        start = storage.first_index() - 1
        self.committed = start
        self.applying = start
        self.applied = start
        self._max_applying_size = max_applying_size
        self._applying_size = 0
        self._applying_paused = False
        # The index of the last restored snapshot. Later entries wait until that snapshot is
        # applied.
        self._restored = start
        # Holds (last index, encoded bytes, payload bytes) for each batch that is being applied.
        self._batches: deque[tuple[int, int, int]] = deque()

    def first_index(self) -> int:
        """Return the index of the first entry that hasn't been compacted."""
        snapshot = self.unstable.snapshot
        return snapshot.index + 1 if snapshot is not None else self.storage.first_index()

    def last_index(self) -> int:
        """Return the index of the last entry, or of the snapshot if no entry follows it."""
        index = self.unstable.last_index()
        return index if index is not None else self.storage.last_index()

    def last_term(self) -> int:
        return self.term(self.last_index())

    def term(self, index: int) -> int:
        """Return the term of the entry at `index`, or raise Compacted or Unavailable."""
        term = self.unstable.term(index)
        if term is not None:
            return term
        if index + 1 < self.first_index():
            raise Compacted(f"the term of entry {index} is compacted")
        if index > self.last_index():
            raise Unavailable(f"entry {index} is not there, the last one is {self.last_index()}")
        return self.storage.term(index)

    def known_term(self, index: int) -> int:
        """Return the term of the entry at `index`, or 0 if the log doesn't have it."""
        try:
            return self.term(index)
        except (Compacted, Unavailable):
            return 0

    def match_term(self, index: int, term: int) -> bool:
        try:
            return self.term(index) == term
        except (Compacted, Unavailable):
            return False

    def up_to_date(self, index: int, term: int) -> bool:
        """Return True if the given log position is at least as recent as ours (Raft, 5.4.1)."""
        last_term = self.last_term()
        return term > last_term or (term == last_term and index >= self.last_index())

    def slice(self, lo: int, hi: int, max_size: int = NO_LIMIT) -> list[api.Entry]:
        """Return the entries in [lo, hi), up to `max_size` bytes but at least one entry."""
        if lo >= hi:
            return []
        if lo < self.first_index():
            raise Compacted(f"entry {lo} is compacted")
        offset = self.unstable.offset
        if lo >= offset:
            chosen = self.unstable.entries[lo - offset : hi - offset]
            return chosen[: count_fitting(chosen, max_size)]
        wanted = min(hi, offset)
        stable = self.storage.entries(lo, wanted, max_size)
        if hi <= offset or len(stable) < wanted - lo:
            return stable
        combined = stable + self.unstable.entries[: hi - offset]
        return combined[: count_fitting(combined, max_size)]

    def entries_from(self, index: int, max_size: int) -> list[api.Entry]:
        """Return the entries from `index` on that fit in `max_size`, or raise Compacted."""
        return self.slice(index, self.last_index() + 1, max_size)

    def append(self, entries: Sequence[api.Entry]) -> None:
        """Append entries, overwriting any uncommitted entries that conflict with them."""
        if entries[0].index <= self.committed:
            raise RaftCorrupt(
                f"entry {entries[0].index} would replace a committed one (commit {self.committed})"
            )
        self.unstable.append(entries)

    def maybe_append(
        self, index: int, term: int, entries: Sequence[api.Entry], committed: int
    ) -> int | None:
        """Append entries after (index, term) and return the last index that now matches.

        Return None if the log has no such entry. Existing entries are truncated only if their terms
        conflict (Raft, 5.3).
        """
        if not self.match_term(index, term):
            return None
        last_new = index + len(entries)
        known = self._matching_prefix(entries)
        if known < len(entries):
            self.append(entries[known:])
        self.commit_to(min(committed, last_new))
        return last_new

    def _matching_prefix(self, entries: Sequence[api.Entry]) -> int:
        last = self.last_index()
        for position, entry in enumerate(entries):
            if entry.index > last or not self.match_term(entry.index, entry.term):
                return position
        return len(entries)

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Find the last entry whose index and term are at most `index` and `term`.

        This is the last point at which the log could match a peer's. Return the entry's index and
        term, with term 0 if it is unknown.
        """
        while index > 0:
            try:
                own_term = self.term(index)
            except (Compacted, Unavailable):
                return index, 0
            if own_term <= term:
                return index, own_term
            index -= 1
        return 0, 0

    def commit_to(self, index: int) -> None:
        """Advance the commit index. Raise RaftCorrupt if `index` is beyond the log's end."""
        if index <= self.committed:
            return
        if index > self.last_index():
            raise RaftCorrupt(
                f"commit {index} is beyond the last entry {self.last_index()}: this node lost a "
                "part of its log; remove it and let it join under a new id"
            )
        self.committed = index

    def maybe_commit(self, index: int, term: int) -> bool:
        """Commit up to `index` if that entry has the given term (Raft, 5.4.2)."""
        if term and index > self.committed and self.known_term(index) == term:
            self.commit_to(index)
            return True
        return False

    def restore(self, snapshot: api.Snapshot) -> None:
        """Replace the whole log with a snapshot that is ahead of the commit index."""
        self.committed = self._restored = snapshot.index
        self.unstable.restore(snapshot)

    def has_next_committed(self) -> bool:
        """Return True if committed entries are ready to be applied."""
        if self._applying_paused or self.applied < self._restored:
            return False
        return self.applying < self._appliable_index()

    def next_committed(self) -> list[api.Entry]:
        """Return the next committed entries to apply, up to the size limit.

        The result is empty while a restored snapshot is waiting to be applied.
        """
        if not self.has_next_committed():
            return []
        hi = self._appliable_index() + 1
        return self.slice(self.applying + 1, hi, self._max_applying_size - self._applying_size)

    def accept_applying(self, entries: Sequence[api.Entry]) -> None:
        """Mark these entries as being applied, and count them towards `max_applying_size`."""
        size = sum([entry_size(entry) for entry in entries])
        self.applying = entries[-1].index
        self._applying_size += size
        self._batches.append((self.applying, size, payload_size(entries)))
        self._applying_paused = (
            self._applying_size >= self._max_applying_size
            or self.applying < self._appliable_index()
        )

    def accept_snapshot(self, index: int) -> None:
        """Record that the snapshot at this log index is being applied."""
        self.applying = max(self.applying, index)

    def applied_to(self, index: int) -> int:
        """Mark the entries up to `index` as applied, and return their payload size in bytes."""
        if index > self.applying:
            raise RaftCorrupt(f"applied {index} was never given out (only up to {self.applying})")
        self.applied = max(self.applied, index)
        settled = 0
        while self._batches and self._batches[0][0] <= index:
            _, size, payload = self._batches.popleft()
            self._applying_size -= size
            settled += payload
        self._applying_paused = self._applying_size >= self._max_applying_size
        return settled

    def _appliable_index(self) -> int:
        """Return the last index that is both committed and on the local disk."""
        return min(self.committed, self.unstable.offset - 1)
