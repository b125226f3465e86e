"""The public interface of the Raft state machine."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace

from swarm import api
from swarm.manager.core.raft.config import Config
from swarm.manager.core.raft.election import start_election
from swarm.manager.core.raft.errors import StepLocalMessage, StepPeerNotFound
from swarm.manager.core.raft.follower import forget_leader
from swarm.manager.core.raft.leader import peer_unreachable, snapshot_finished
from swarm.manager.core.raft.membership import apply_conf_change, finish_restore
from swarm.manager.core.raft.progress import Progress
from swarm.manager.core.raft.proposals import conf_change_obstacle, propose_leaving_joint
from swarm.manager.core.raft.raft import NOBODY, Raft
from swarm.manager.core.raft.ready import Ready, Role, SoftState
from swarm.manager.core.raft.step import step, tick

_LOCAL = frozenset(
    {api.MSG_HUP, api.MSG_BEAT, api.MSG_UNREACHABLE, api.MSG_SNAP_STATUS, api.MSG_CHECK_QUORUM}
)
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
        self._allow_unstable = not config.async_storage_writes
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
        start_election(self.raft)

    def propose(self, data: bytes) -> int:
        """Propose an entry and return its index, or 0 if it was forwarded to the leader.

        Raise ProposalDropped if it is rejected. The entry is committed only when it appears in
        `Ready.committed_entries` with the same term.
        """
        return self._propose_entry(api.Entry(data=data))

    def propose_conf_change(self, change: api.ConfChange) -> int:
        """Propose a configuration change and return its index, like `propose`.

        A rejected change is logged as an empty entry, so check `conf_change_obstacle` first.
        """
        return self._propose_entry(
            api.Entry(type=api.ENTRY_CONF_CHANGE, data=change.SerializeToString())
        )

    def conf_change_obstacle(self, change: api.ConfChange) -> str | None:
        """Return the reason why a configuration change would be rejected now, or None."""
        if self.raft.role is not Role.LEADER:
            return "this node does not lead"
        return conf_change_obstacle(self.raft, change)

    def apply_conf_change(self, change: api.ConfChange) -> api.ConfState:
        """Apply a committed configuration change.

        Every node must call this when it applies the change's log entry. An invalid change raises
        ValueError on all nodes and has no effect, but counts as applied.
        """
        return apply_conf_change(self.raft, change)

    def step(self, message: api.Message) -> None:
        """Handle a message from a peer.

        StepLocalMessage, StepPeerNotFound and ProposalDropped mean that the message had no effect.
        After RaftCorrupt, the process must exit.
        """
        if message.type in _LOCAL:
            raise StepLocalMessage(f"message type {message.type} must not come from a peer")
        if message.type in _FROM_ANOTHER and not self._has_sender_and_term(message):
            raise StepLocalMessage(f"message type {message.type} must come from a peer in a term")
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
        """Transfer leadership to a voter.

        A follower forwards the request to the leader. Proposals are dropped during the transfer,
        which is abandoned after one election timeout. To cancel a transfer, pass the current
        leader's id.
        """
        step(
            self.raft,
            api.Message(type=api.MSG_TRANSFER_LEADER, from_=transferee, term=self.raft.term),
        )

    def forget_leader(self) -> None:
        """Make a follower forget its leader, so that it can vote before the lease expires.

        Use this if the leader is known to be gone, for example after a closed connection. It has no
        effect with lease-based reads.
        """
        forget_leader(self.raft)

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
            or raft.log.has_next_committed(allow_unstable=self._allow_unstable)
            or self._current_hard_state() != self._hard_state
            or raft.role is not self._soft_state.role
            or raft.lead != self._soft_state.lead
        )

    def ready(self) -> Ready:
        """Return the next batch of data to write, send and apply.

        Each batch is returned only once. Without async_storage_writes, the previous batch must be
        acknowledged first.
        """
        assert not self._allow_unstable or not self._unwritten, "the last Ready is under way"
        raft, unstable = self.raft, self.raft.log.unstable
        self._number += 1
        entries = unstable.next_entries()
        ready = Ready(
            number=self._number,
            soft_state=self._changed_soft_state(),
            read_states=raft.read_states,
            entries=entries,
            snapshot=unstable.next_snapshot(),
            committed_entries=raft.log.next_committed(allow_unstable=self._allow_unstable),
            messages=raft.messages,
        )
        raft.read_states, raft.messages = [], []
        self._fill_hard_state(ready)
        self._fill_responses(ready)
        unstable.hand_out(self._number)
        if ready.snapshot is not None:
            raft.log.accept_snapshot(ready.snapshot.index)
        if ready.committed_entries:
            raft.log.accept_applying(ready.committed_entries, allow_unstable=self._allow_unstable)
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
        propose_leaving_joint(raft)

    def advance(self, ready: Ready) -> None:
        """Report that a batch returned by `ready()` has been both written to disk and applied."""
        self.persisted(ready)
        index = ready.last_applied_index()
        if index:
            self.applied(index)

    def status(self) -> Status:
        """Return the node's state, its configuration and its followers' progress."""
        raft = self.raft
        peers = raft.tracker.progress if raft.role is Role.LEADER else {}
        progress = {
            node: replace(peer, paused=peer.is_paused(), inflights=peer.inflights.clone())
            for node, peer in sorted(peers.items())
        }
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
            progress,
        )

    def _has_sender_and_term(self, message: api.Message) -> bool:
        return message.from_ not in (NOBODY, self.raft.id) and message.term > 0

    def _propose_entry(self, entry: api.Entry) -> int:
        raft = self.raft
        step(raft, api.Message(type=api.MSG_PROP, entries=[entry]))
        return raft.log.last_index() if raft.role is Role.LEADER else 0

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
        # With synchronous storage, all messages are sent after the disk write, so they can share
        # one list.
        to_others = ready.messages if self._allow_unstable else ready.messages_after_append
        for message in self.raft.messages_after_append:
            (own if message.to == self.raft.id else to_others).append(message)
        self.raft.messages_after_append = []
        self._unwritten.append((ready.number, own))
