"""The I/O actions that the manager's state machine requests.

The caller performs them in order and reports their results as events.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.calls.rejections import ErrorKind
from swarm.model.services.sites import Visit


@dataclass(frozen=True, slots=True)
class Persist:
    """Append the snapshot marker, the entries and the hard state to the log, in that order.

    Appends must be performed in the order of `number` and may share one fsync. The `Persisted`
    event reports completion.
    """

    number: int
    snapshot: api.Snapshot | None
    entries: Sequence[api.Entry]
    hard_state: api.HardState | None
    must_sync: bool


@dataclass(frozen=True, slots=True)
class Send:
    """Send Raft messages to peers. Delivery is not guaranteed."""

    messages: Sequence[api.Message]


@dataclass(frozen=True, slots=True)
class SendSnapshot:
    """Stream the newest saved snapshot to a peer, then report `SnapshotSent`."""

    message: api.Message


@dataclass(frozen=True, slots=True)
class SaveSnapshot:
    """Write a snapshot of the store to disk, then report `SnapshotSaved`."""

    index: int
    term: int
    conf_state: api.ConfState
    image: Any
    # The number of older snapshots to keep on disk.
    older: int = 0


@dataclass(frozen=True, slots=True)
class CompactLog:
    """Delete the log segments below this index."""

    index: int


@dataclass(frozen=True, slots=True)
class Answer:
    """Reply to a `Propose` event.

    If leadership was lost while the proposal was in flight, `result` is None and the outcome is
    unknown. The client can retry with the same request id.
    """

    token: int
    result: api.Result | None
    # Set if the request was rejected before reaching Raft, so it is safe to retry elsewhere.
    refused: str = ""


@dataclass(frozen=True, slots=True)
class ReadReady:
    token: int


@dataclass(frozen=True, slots=True)
class JoinAnswer:
    token: int
    raft_id: int
    # The reason why the join was rejected, or empty on success.
    refused: str = ""


@dataclass(frozen=True, slots=True)
class SessionSend:
    session_id: str
    message: api.ManagerMessage
    # Additional fields of the message, serialized once and shared by many sessions.
    shared: bytes = b""
    # If True, the core must get `LargeMessageSent` when the message has left the queue.
    is_large: bool = False

    def to_bytes(self) -> bytes:
        """Serialize the message and append the pre-serialized fields shared with other agents."""
        return self.message.SerializeToString() + self.shared

    def full_message(self) -> api.ManagerMessage:
        """Return the complete message, including the fields that are shared with other agents."""
        return api.ManagerMessage.FromString(self.to_bytes()) if self.shared else self.message


@dataclass(frozen=True, slots=True)
class SessionClose:
    session_id: str
    reason: str
    kind: str = ErrorKind.OTHER


@dataclass(frozen=True, slots=True)
class Relay:
    """Forward a batch of agent heartbeats and task statuses to the leader."""

    raft_id: int
    batch: api.RelayBatch


@dataclass(frozen=True, slots=True)
class Changed:
    """Notify watchers of store changes.

    If `replaced` is True, a snapshot has replaced the whole store and watches must restart.
    """

    changes: Sequence[StoreChange]
    replaced: bool = False


@dataclass(frozen=True, slots=True)
class MembersChanged:
    """Update the transport's list of peers. Removed members are included and flagged."""

    members: Sequence[api.Member]


@dataclass(frozen=True, slots=True)
class RoleChanged:
    """Announce a change of leader. `leader` is 0 if no leader is known."""

    term: int
    leader: int
    leading: bool


@dataclass(frozen=True, slots=True)
class Notice:
    """Log a message for the operator, with the traceback of `error` if it is set."""

    text: str
    error: Exception | None = None


@dataclass(frozen=True, slots=True)
class MeasureLoad:
    """Ask the nodes how much CPU time these tasks have used. The reply is `LoadMeasured`."""

    tasks_by_service: Mapping[str, Sequence[api.Task]]


@dataclass(frozen=True, slots=True)
class VisitSites:
    """Have a node send a request to each site of a service. The reply is `SitesVisited`."""

    visit: Visit


@dataclass(frozen=True, slots=True)
class Yield:
    """Request a `Resume` event after the event loop has handled other work."""


@dataclass(frozen=True, slots=True)
class Stop:
    """Stop this manager, because it was removed from the cluster or can't continue."""

    reason: str


Effect = (
    Persist
    | Send
    | SendSnapshot
    | SaveSnapshot
    | CompactLog
    | Answer
    | ReadReady
    | JoinAnswer
    | SessionSend
    | SessionClose
    | Relay
    | Changed
    | MembersChanged
    | RoleChanged
    | MeasureLoad
    | VisitSites
    | Notice
    | Yield
    | Stop
)
