"""Read-only views of a Raft node's state."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.raft.inflights import Inflights, default_inflights
from swarm.manager.core.raft.progress import ProgressState
from swarm.manager.core.raft.raft import Raft
from swarm.manager.core.raft.ready import Role


@dataclass(frozen=True, slots=True)
class BasicStatus:
    """A node's role, term and indexes. This is cheap enough to read at every tick."""

    id: int
    role: Role
    term: int
    vote: int
    lead: int
    lead_transferee: int
    commit: int
    applied: int
    last_index: int


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """A copy of a follower's replication progress.

    `recent_active` is True if it has responded within an election timeout. `pending_snapshot` is
    the index of the snapshot being sent, or 0.
    """

    match: int
    next: int
    state: ProgressState
    recent_active: bool
    is_learner: bool
    paused: bool
    pending_snapshot: int = 0
    inflights: Inflights = field(default_factory=default_inflights)


@dataclass(frozen=True, slots=True)
class Status(BasicStatus):
    """A node's state with its configuration and, on the leader, each member's progress."""

    conf_state: api.ConfState
    progress: dict[int, PeerStatus]


def basic_status(raft: Raft) -> BasicStatus:
    return BasicStatus(*_basic_fields(raft))


def status(raft: Raft) -> Status:
    """Return the node's full status. `progress` is empty unless the node is the leader."""
    progress: dict[int, PeerStatus] = {}
    if raft.role is Role.LEADER:
        progress = {
            node: PeerStatus(
                match=peer.match,
                next=peer.next,
                state=peer.state,
                recent_active=peer.recent_active,
                is_learner=peer.is_learner,
                paused=peer.is_paused(),
                pending_snapshot=peer.pending_snapshot,
                inflights=peer.inflights.clone(),
            )
            for node, peer in sorted(raft.tracker.progress.items())
        }
    return Status(*_basic_fields(raft), raft.tracker.config.conf_state(), progress)


def _basic_fields(raft: Raft) -> tuple[int, Role, int, int, int, int, int, int, int]:
    return (
        raft.id,
        raft.role,
        raft.term,
        raft.vote,
        raft.lead,
        raft.lead_transferee,
        raft.log.committed,
        raft.log.applied,
        raft.log.last_index(),
    )
