"""The work that a Raft node asks its caller to do: write, send and apply."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field

from swarm import api


class Role(enum.Enum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(frozen=True, slots=True)
class SoftState:
    """The current leader and this node's role, which are never written to disk."""

    lead: int
    role: Role


@dataclass(frozen=True, slots=True)
class ReadState:
    """The log index that must be applied before a linearizable read can be served."""

    index: int
    request_ctx: bytes


@dataclass(slots=True)
class Ready:
    """A batch of data to write, send and apply, in the order given in the package's docstring.

    Entries and messages are shared with the node and must not be modified.
    """

    number: int
    """The sequence number of this batch of work, starting at 1."""
    soft_state: SoftState | None = None
    """The leader and role, or None if they are unchanged."""
    read_states: list[ReadState] = field(default_factory=list[ReadState])
    hard_state: api.HardState | None = None
    """The term, vote and commit index if they have changed. Write them after the entries."""
    entries: list[api.Entry] = field(default_factory=list[api.Entry])
    """Entries to append to the log, overwriting any stored entries at the same or later indexes."""
    snapshot: api.Snapshot | None = None
    """A snapshot that replaces the log and state. Sync it even if `must_sync` is False."""
    committed_entries: list[api.Entry] = field(default_factory=list[api.Entry])
    messages: list[api.Message] = field(default_factory=list[api.Message])
    """Messages to send immediately."""
    messages_after_append: list[api.Message] = field(default_factory=list[api.Message])
    """Messages to send once this and all earlier batches are on disk."""
    must_sync: bool = False
    """True if the entries, term or vote have changed and must be flushed with fsync."""
