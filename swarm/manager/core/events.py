"""The inputs of the manager's state machine, passed to `ManagerCore.handle`.

Events come from the disk, the network and users. The caller generates any random ids in them, so
that the state machine stays deterministic.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.store import Store


@dataclass(frozen=True, slots=True)
class Tick:
    """The 100 ms timer fired. Missed ticks are coalesced into one."""


@dataclass(frozen=True, slots=True)
class Resume:
    """Continue the work that was postponed with a `Yield` effect."""


@dataclass(frozen=True, slots=True)
class Received:
    """Raft messages have arrived from a peer."""

    messages: Sequence[api.Message]


@dataclass(frozen=True, slots=True)
class Persisted:
    """All log appends up to and including `number` are durable."""

    number: int


@dataclass(frozen=True, slots=True)
class SnapshotSaved:
    """The snapshot requested by `SaveSnapshot` has been written to disk."""

    index: int


@dataclass(frozen=True, slots=True)
class SnapshotFailed:
    """A snapshot couldn't be saved because the disk is full. It is retried later."""

    reason: str


@dataclass(frozen=True, slots=True)
class SnapshotReceived:
    """A snapshot from the leader was saved to disk and loaded into a new store."""

    message: api.Message
    store: Store


@dataclass(frozen=True, slots=True)
class SnapshotSent:
    """A snapshot transfer to a peer has succeeded or failed."""

    raft_id: int
    ok: bool


@dataclass(frozen=True, slots=True)
class PeerUnreachable:
    """The connection to a peer broke, or a message was dropped because its send queue was full."""

    raft_id: int


@dataclass(frozen=True, slots=True)
class Propose:
    """A user submits a validated transaction. The reply is an `Answer` with the same token."""

    token: int
    transaction: api.Transaction


@dataclass(frozen=True, slots=True)
class Read:
    """A client requests a linearizable read. `ReadReady` follows once the store is current."""

    token: int


@dataclass(frozen=True, slots=True)
class JoinRaft:
    """A manager node asks to join the Raft group. The reply is a `JoinAnswer`."""

    token: int
    node_id: str
    address: str
    join_address: str
    # The new member's Raft id is random, because an id must never be reused.
    raft_id: int


@dataclass(frozen=True, slots=True)
class Resign:
    """This manager is shutting down and should transfer its leadership."""


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """The disk that holds the Raft log has become full, or has free space again."""

    enough: bool


@dataclass(frozen=True, slots=True)
class SessionOpened:
    """An agent has connected. `node_id` comes from its TLS certificate."""

    session_id: str
    node_id: str


@dataclass(frozen=True, slots=True)
class SessionMessage:
    session_id: str
    message: api.AgentMessage


@dataclass(frozen=True, slots=True)
class LargeMessageSent:
    """The oldest large message of a session has left the manager's queue."""

    session_id: str


@dataclass(frozen=True, slots=True)
class SessionClosed:
    session_id: str


@dataclass(frozen=True, slots=True)
class Relayed:
    """Another manager has forwarded heartbeats and task statuses from its agents."""

    batch: api.RelayBatch


@dataclass(frozen=True, slots=True)
class LoadMeasured:
    """The nodes have answered `MeasureLoad`. Tasks on silent nodes have no usage."""

    tasks_by_service: Mapping[str, Sequence[api.Task]]
    usages: Sequence[api.TaskUsage]


@dataclass(frozen=True, slots=True)
class SitesVisited:
    """`VisitSites` has ended, with an answer for each site."""

    service_id: str
    answers: Sequence[api.SiteAnswer]


# These events carry external input, so an error in handling one must not crash the manager.
Request = (
    Propose
    | SessionMessage
    | LargeMessageSent
    | Relayed
    | SessionOpened
    | SessionClosed
    | JoinRaft
    | LoadMeasured
    | SitesVisited
)
# An exception while handling a Raft event ends the process, as Raft's state may be corrupt.
RaftEvent = (
    Tick
    | Resume
    | Received
    | Persisted
    | SnapshotSaved
    | SnapshotFailed
    | SnapshotReceived
    | SnapshotSent
    | PeerUnreachable
    | Read
    | Resign
    | DiskSpace
)
Event = Request | RaftEvent
