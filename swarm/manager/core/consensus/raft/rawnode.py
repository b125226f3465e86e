"""The public interface of the Raft state machine."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.consensus.raft.config import Config
from swarm.manager.core.consensus.raft.election import Campaign, start_campaign
from swarm.manager.core.consensus.raft.errors import StepInvalidMessage, StepPeerNotFound
from swarm.manager.core.consensus.raft.leader import (
    peer_unreachable,
    snapshot_finished,
    start_transfer,
)
from swarm.manager.core.consensus.raft.membership import apply_conf_change, finish_restore
from swarm.manager.core.consensus.raft.progress import Progress
from swarm.manager.core.consensus.raft.proposals import propose, propose_conf_change
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.ready import Ready, Role, SoftState
from swarm.manager.core.consensus.raft.step import step, tick

_FROM_ANOTHER = frozenset(
    {api.MSG_APP, api.MSG_HEARTBEAT, api.MSG_SNAP, api.MSG_VOTE, api.MSG_PRE_VOTE}
)
_RESPONSES = frozenset(
    {
        api.MSG_APP_RESP,
        api.MSG_VOTE_RESP,
        api.MSG_HEARTBEAT_RESP,
        api.MSG_READ_INDEX_RESP,
        api.MSG_PRE_VOTE_RESP,
    }
)


@dataclass(frozen=True, slots=True)
class Status:
    """A copy of a node's state. `progress` is empty unless the node is the leader."""

    id: int
    role: Role
    term: int
    vote: int
    lead: int
    lead_transferee: int
    commit: int
    applied: int
    last_index: int
    conf_state: api.ConfState
    progress: dict[int, Progress]


class RawNode:
    """A member of a Raft group. The package's docstring explains how to drive it."""

    def __init__(self, config: Config) -> None:
        """Load the state from `config.storage`. Raise ValueError if it is inconsistent."""
        self.raft = Raft(config)
        self._number = 0
        self._soft_state = self.raft.soft_state()
        self._hard_state = self._current_hard_state()
        # The node's own votes and acknowledgements wait here until their disk write has finished.
        self._unwritten: deque[tuple[int, list[api.Message]]] = deque()

    def tick(self) -> None:
        """Advance the election and heartbeat timers by one tick."""
        tick(self.raft)

    def campaign(self) -> None:
        """Start an election now, if this node is eligible."""
        start_campaign(self.raft, Campaign.PRE_ELECTION)

    def propose(self, data: bytes) -> int:
        """Propose an entry and return its index.

        Raise ProposalDropped if it is rejected, for example on a follower. The entry is committed
        only when it appears in `Ready.committed_entries` with the same term.
        """
        return propose(self.raft, api.Entry(data=data))

    def propose_conf_change(self, change: api.ConfChange) -> int:
        """Propose a configuration change and return its index, like `propose`.

        Raise ProposalDropped also if the change is invalid, or if another is in progress.
        """
        return propose_conf_change(self.raft, change)

    def apply_conf_change(self, change: api.ConfChange) -> api.ConfState:
        """Apply a committed configuration change.

        Every node must call this when it applies the change's log entry. An invalid change raises
        ValueError on all nodes and has no effect, but counts as applied.
        """
        return apply_conf_change(self.raft, change)

    def step(self, message: api.Message) -> None:
        """Handle a message from a peer.

        StepInvalidMessage and StepPeerNotFound mean that the message had no effect.
        After RaftCorrupt, the process must exit.
        """
        if message.type in _FROM_ANOTHER and not self._has_sender_and_term(message):
            raise StepInvalidMessage(f"message type {message.type} must come from a peer in a term")
        if message.type in _RESPONSES and message.from_ not in self.raft.tracker.progress:
            raise StepPeerNotFound(f"{message.from_} is not in the configuration")
        step(self.raft, message)

    def read_index(self, ctx: bytes) -> None:
        """Request the log index that a linearizable read must wait for.

        The result arrives later as a ReadState with the same `ctx`, which must be unique. The
        request is lost if there is no leader or the leader changes, so the caller must retry.
        """
        step(self.raft, api.Message(type=api.MSG_READ_INDEX, context=ctx))

    def transfer_leader(self, transferee: int) -> None:
        """Transfer leadership to another voter, if this node leads.

        Proposals are dropped during the transfer, which is abandoned after one election timeout.
        """
        if self.raft.role is Role.LEADER:
            start_transfer(self.raft, transferee)

    def report_unreachable(self, peer: int) -> None:
        """Report that messages to the peer were lost."""
        if self.raft.role is Role.LEADER:
            peer_unreachable(self.raft, peer)

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Report whether a snapshot reached the peer, so that replication can resume."""
        if self.raft.role is Role.LEADER:
            snapshot_finished(self.raft, peer, delivered=ok)

    def has_ready(self) -> bool:
        """Return True if there is anything to write, send or apply."""
        raft = self.raft
        return bool(
            raft.messages
            or raft.messages_after_append
            or raft.read_states
            or raft.log.unstable.has_next_entries()
            or raft.log.unstable.next_snapshot() is not None
            or raft.log.has_next_committed()
            or self._current_hard_state() != self._hard_state
            or raft.role is not self._soft_state.role
            or raft.lead != self._soft_state.lead
        )

    def ready(self) -> Ready:
        """Return the next batch of data to write, send and apply.

        Each batch is returned only once. Earlier batches may still be in progress.
        """
        raft, unstable = self.raft, self.raft.log.unstable
        self._number += 1
        entries = unstable.next_entries()
        ready = Ready(
            number=self._number,
            soft_state=self._changed_soft_state(),
            read_states=raft.read_states,
            entries=entries,
            snapshot=unstable.next_snapshot(),
            committed_entries=raft.log.next_committed(),
            messages=raft.messages,
        )
        raft.read_states, raft.messages = [], []
        self._fill_hard_state(ready)
        self._fill_responses(ready)
        unstable.hand_out(self._number)
        if ready.snapshot is not None:
            raft.log.accept_snapshot(ready.snapshot.index)
        if ready.committed_entries:
            raft.log.accept_applying(ready.committed_entries)
        return ready

    def persisted(self, ready: Ready) -> None:
        """Report that this batch and all earlier ones have been written to disk.

        The node's own vote and log entries count towards a quorum only after this call.
        """
        while self._unwritten and self._unwritten[0][0] <= ready.number:
            _, promises = self._unwritten.popleft()
            for message in promises:
                step(self.raft, message)
        self.raft.log.unstable.mark_durable(ready.number)

    def applied(self, index: int) -> None:
        """Report that the state machine has applied all entries or a snapshot up to `index`."""
        raft = self.raft
        settled = raft.log.applied_to(index)
        finish_restore(raft)
        raft.uncommitted_size = max(0, raft.uncommitted_size - settled)

    def list_active(self) -> list[int]:
        """Return this node, and the followers that a leader has heard from since its last check."""
        progress = self.raft.tracker.progress
        return [node for node, one in progress.items() if node == self.raft.id or one.recent_active]

    def status(self) -> Status:
        """Return the node's state, its configuration and its followers' progress."""
        raft = self.raft
        peers = raft.tracker.progress if raft.role is Role.LEADER else {}
        return Status(
            raft.id,
            raft.role,
            raft.term,
            raft.vote,
            raft.lead,
            raft.lead_transferee,
            raft.log.committed,
            raft.log.applied,
            raft.log.last_index(),
            raft.tracker.config.conf_state(),
            {node: peer.clone() for node, peer in sorted(peers.items())},
        )

    def _has_sender_and_term(self, message: api.Message) -> bool:
        return message.from_ not in (NOBODY, self.raft.id) and message.term > 0

    def _current_hard_state(self) -> tuple[int, int, int]:
        return self.raft.term, self.raft.vote, self.raft.log.committed

    def _changed_soft_state(self) -> SoftState | None:
        known, raft = self._soft_state, self.raft
        if raft.role is known.role and raft.lead == known.lead:
            return None
        self._soft_state = raft.soft_state()
        return self._soft_state

    def _fill_hard_state(self, ready: Ready) -> None:
        current = self._current_hard_state()
        ready.must_sync = bool(ready.entries) or current[:2] != self._hard_state[:2]
        if current != self._hard_state:
            self._hard_state = current
            term, vote, commit = current
            ready.hard_state = api.HardState(term=term, vote=vote, commit=commit)

    def _fill_responses(self, ready: Ready) -> None:
        own: list[api.Message] = []
        for message in self.raft.messages_after_append:
            (own if message.to == self.raft.id else ready.messages_after_append).append(message)
        self.raft.messages_after_append = []
        self._unwritten.append((ready.number, own))
