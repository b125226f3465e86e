"""The settings of a Raft node."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Protocol

from swarm.manager.core.raft.storage import Storage


class Rng(Protocol):
    """A source of randomness, such as random.Random."""

    def randrange(self, stop: int, /) -> int:
        """Return a random integer from 0 to stop - 1."""
        ...


class ReadOnlyOption(enum.Enum):
    """How a leader confirms that it is still the leader before serving a read."""

    SAFE = "safe"
    """A quorum confirms the leadership after each read request. This is the default."""
    LEASE_BASED = "lease-based"
    """The leader relies on its lease, so clock drift can cause stale reads.

    It requires check_quorum.
    """


@dataclass(slots=True, kw_only=True)
class Config:
    """The settings of a Raft node, with etcd/raft's defaults.

    Sizes are in bytes and times in ticks. Invalid values raise ValueError.

    Enable `check_quorum` and `pre_vote` in production. Without them, a node that returns from a
    partition deposes a healthy leader, and an isolated leader never steps down.
    """

    id: int
    election_tick: int = 10
    """An election starts after election_tick to 2 * election_tick - 1 ticks without a leader."""
    heartbeat_tick: int = 1
    storage: Storage
    rng: Rng
    applied: int = 0
    """The last log index applied before a restart.

    The storage must return the membership as of this index.
    """
    async_storage_writes: bool = False
    """Whether the node may continue while earlier disk writes are still in progress.

    If so, entries are applied only after they are on the local disk.
    """
    max_size_per_msg: int = 1 << 20
    max_committed_size_per_ready: int = 0
    """The maximum size of the entries being applied at one time. 0 means max_size_per_msg."""
    max_uncommitted_size: int = 0
    """Proposals are dropped while this many bytes are still unapplied. 0 means no limit."""
    max_inflight_msgs: int = 256
    max_inflight_bytes: int = 0
    """The maximum size of unacknowledged entries per follower. 0 means no limit."""
    check_quorum: bool = False
    pre_vote: bool = False
    read_only: ReadOnlyOption = ReadOnlyOption.SAFE
    disable_proposal_forwarding: bool = False
    """Whether a follower drops proposals instead of forwarding them to the leader."""
    disable_conf_change_validation: bool = False
    """Whether to skip validating membership changes. If so, propose only one at a time."""
    step_down_on_removal: bool = False
    """Whether a leader steps down immediately when it is removed or demoted."""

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
        if 0 < self.max_inflight_bytes < self.max_size_per_msg:
            raise ValueError(
                f"max_inflight_bytes {self.max_inflight_bytes} must not be below "
                f"max_size_per_msg {self.max_size_per_msg}"
            )
        if self.read_only is ReadOnlyOption.LEASE_BASED and not self.check_quorum:
            raise ValueError("read_only LEASE_BASED needs check_quorum")
