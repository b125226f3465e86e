"""The leader's view of each follower's replication progress."""

from __future__ import annotations

import copy
import enum
from collections import deque
from dataclasses import dataclass, field


class Inflights:
    """Limits the number of unacknowledged appends to one follower."""

    __slots__ = ("_window", "size")

    def __init__(self, size: int = 256) -> None:
        self.size = size
        self._window: deque[int] = deque()

    def add(self, last_index: int) -> None:
        """Record an append message that was sent. The caller must check `full` first."""
        assert not self.full(), "an append was sent into a full window"
        self._window.append(last_index)

    def free_le(self, index: int) -> None:
        """Stop tracking the messages that the follower has acknowledged up to log index `index`."""
        window = self._window
        while window and window[0] <= index:
            window.popleft()

    def full(self) -> bool:
        """Return True if no more appends may be sent until one is acknowledged."""
        return len(self._window) >= self.size

    def count(self) -> int:
        return len(self._window)

    def reset(self) -> None:
        self._window.clear()


class ProgressState(enum.Enum):
    """The mode in which the leader replicates to a follower."""

    PROBE = "probe"
    """The leader sends one append at a time to find where the logs match."""
    REPLICATE = "replicate"
    """The leader sends entries without waiting for acknowledgements."""
    SNAPSHOT = "snapshot"
    """The leader sends no entries until the pending snapshot has arrived or failed."""


@dataclass(slots=True)
class Progress:
    """The replication state of one follower.

    `match` is the highest index that the follower has stored, and `next` is the next index to send.
    `sent_commit` is the last commit index sent. `paused` is set after a probe or when the window is
    full, until the follower answers.
    """

    match: int = 0
    next: int = 1
    state: ProgressState = ProgressState.PROBE
    pending_snapshot: int = 0
    recent_active: bool = False
    is_learner: bool = False
    paused: bool = False
    inflights: Inflights = field(default_factory=Inflights)
    sent_commit: int = 0

    def become_probe(self) -> None:
        """Switch to sending one append at a time, to find where the follower's log matches."""
        after_snapshot = self.pending_snapshot if self.state is ProgressState.SNAPSHOT else 0
        self._reset_state(ProgressState.PROBE)
        self.next = max(self.match, after_snapshot) + 1
        self._cap_sent_commit()

    def become_replicate(self) -> None:
        self._reset_state(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Pause replication while the snapshot at `index` is being sent."""
        self._reset_state(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int) -> None:
        """Record that `count` entries were just sent to the follower."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1)
            self.paused = self.inflights.full()
        elif count:
            self.paused = True

    def can_bump_commit(self, commit: int) -> bool:
        """Return True if sending `commit` could advance the follower's commit index."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def maybe_update(self, index: int) -> bool:
        """Record an acknowledgement up to `index`. Return False if it is outdated."""
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        self.paused = False
        return True

    def maybe_decrease(self, rejected: int, match_hint: int) -> bool:
        """Lower the next index to send after the follower has rejected an append.

        Return False if the rejection is stale. `match_hint` is the highest index at which the logs
        may match. During pipelined replication, restart after the last acknowledged entry instead.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
            self._cap_sent_commit()
            return True
        if self.next - 1 != rejected:
            return False
        self.next = max(min(rejected, match_hint + 1), self.match + 1)
        self._cap_sent_commit()
        self.paused = False
        return True

    def is_paused(self) -> bool:
        """Return True if the leader must wait for a response before sending more entries."""
        return self.paused or self.state is ProgressState.SNAPSHOT

    def clone(self) -> Progress:
        """Return a shallow copy, which shares its `Inflights` object with the original."""
        return copy.copy(self)

    def _reset_state(self, state: ProgressState) -> None:
        self.paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.reset()

    def _cap_sent_commit(self) -> None:
        self.sent_commit = min(self.sent_commit, self.next - 1)
