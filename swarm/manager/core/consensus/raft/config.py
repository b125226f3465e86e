"""The settings of a Raft node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from swarm.manager.core.consensus.raft.storage import MemoryStorage


class Rng(Protocol):
    """A source of randomness, such as random.Random."""

    def randrange(self, stop: int, /) -> int:
        """Return a random integer from 0 to stop - 1."""
        ...


@dataclass(slots=True, kw_only=True)
class Config:
    """The settings of a Raft node.

    Sizes are in bytes and times in ticks. Invalid values raise ValueError.
    """

    id: int
    election_tick: int = 10
    """An election starts after election_tick to 2 * election_tick - 1 ticks without a leader."""
    heartbeat_tick: int = 1
    storage: MemoryStorage
    rng: Rng
    applied: int = 0
    """The last log index applied before a restart.

    The storage must return the membership as of this index.
    """
    max_size_per_msg: int = 1 << 20
    max_committed_size_per_ready: int = 64 << 10
    """The maximum size of the entries being applied at one time."""
    max_uncommitted_size: int = 64 << 20
    """Proposals are dropped while this many bytes are still unapplied."""
    max_inflight_msgs: int = 256
    """The maximum number of unacknowledged appends per follower."""

    def __post_init__(self) -> None:
        if not 0 < self.id < 2**64:
            raise ValueError(f"raft id {self.id} is not between 1 and 2**64 - 1")
        if self.heartbeat_tick <= 0:
            raise ValueError(f"heartbeat_tick {self.heartbeat_tick} must be greater than 0")
        if self.election_tick <= self.heartbeat_tick:
            raise ValueError(
                f"election_tick {self.election_tick} must be greater than heartbeat_tick "
                f"{self.heartbeat_tick}"
            )
        if self.max_inflight_msgs <= 0:
            raise ValueError(f"max_inflight_msgs {self.max_inflight_msgs} must be greater than 0")
