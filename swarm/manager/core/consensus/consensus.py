"""Drive the Raft node: persist entries, send messages and apply what is committed.

Most production bugs of Raft libraries were in this layer between the algorithm and the disk. It is
therefore a pure state machine too, so that the simulator can test it.

Each Ready is processed in the order that etcd/raft requires:

1. `messages` are sent immediately, so that followers append in parallel with the leader.
2. Each `Persist` appends to the log. Appends run in order and may share one fsync.
3. `messages_after_append` (votes, acknowledgements) are sent once the append is durable.
4. Committed entries are applied to the store before clients get their answer.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core import effects
from swarm.manager.core.consensus.raft import Config, MemoryStorage, RawNode, Ready, Role
from swarm.manager.core.consensus.raft.config import Rng
from swarm.manager.core.consensus.raft.errors import (
    ProposalDropped,
    StepInvalidMessage,
    StepPeerNotFound,
)
from swarm.manager.core.consensus.reads import Reads
from swarm.manager.core.store import Store, StoreChange
from swarm.manager.core.store.snapshot import StoreImage
from swarm.model.limits import ENTRY_BYTES_MAX, LOG_BYTES_PER_SNAPSHOT, LOG_KEPT_BYTES_MAX
from swarm.model.services import defaults

# Process at most this many batches of Raft output in a row, so other events aren't starved.
_READYS_PER_TURN = 4
# Yield to the event loop after applying this many store changes. Each takes about 20 µs.
_CHANGES_PER_TURN = 200
# Postpone log compaction by up to this many snapshot intervals if a follower is lagging. Otherwise,
# by the time the follower has received a snapshot, the entries it needs next could be gone.
_KEPT_INTERVALS_MAX = 2


class EntryTooLarge(Exception):  # noqa: N818  # named like Raft's errors
    def __init__(self, size: int) -> None:
        super().__init__(
            f"The change is too large ({size / (1 << 20):.1f} MiB). At most "
            f"{ENTRY_BYTES_MAX >> 20} MiB are possible."
        )


@dataclass(frozen=True, slots=True)
class Timing:
    """Raft timeouts and log size limits. One tick is 100 ms."""

    heartbeat_ticks: int = 1
    # The election timeout is drawn from [election_ticks, 2 * election_ticks - 1].
    election_ticks: int = 7
    # Compaction keeps this many entries, so that a slightly lagging follower needs no snapshot.
    kept_entries: int = 500
    kept_bytes: int = LOG_KEPT_BYTES_MAX
    # A snapshot is taken early if the log grows by this many bytes.
    snapshot_bytes: int = LOG_BYTES_PER_SNAPSHOT
    # The maximum size of a Raft append message. An entry that exceeds it is sent on its own.
    message_bytes: int = 1 << 20


@dataclass(frozen=True, slots=True)
class AppliedEntry:
    """A log entry that was applied to the store, with its results."""

    index: int
    term: int
    results: Sequence[api.Result]
    changes: Sequence[StoreChange]
    conf_change: api.ConfChange | None = None


@dataclass(slots=True)
class _Unpersisted:
    ready: Ready
    issued_at: float


@dataclass(slots=True)
class Consensus:
    """One manager's Raft node together with its store.

    `store` must hold the newest snapshot on disk, and `storage` the log entries after it.
    """

    raft_id: int
    storage: MemoryStorage
    store: Store
    rng: Rng
    nonce: bytes
    timing: Timing = field(default_factory=Timing)
    node: RawNode = field(init=False)
    leader: int = field(init=False, default=0)
    role: Role = field(init=False, default=Role.FOLLOWER)
    conf_state: api.ConfState = field(init=False)
    applied_index: int = field(init=False)
    applied_term: int = field(init=False)
    _reads: Reads = field(init=False)
    _unpersisted: deque[_Unpersisted] = field(init=False)
    _received: dict[tuple[int, int], Store] = field(init=False)
    _snapshot_index: int = field(init=False)
    _saving_snapshot: bool = field(init=False, default=False)
    _saved_conf_state: api.ConfState = field(init=False)
    _last_transferee: int = field(init=False, default=0)

    def __post_init__(self) -> None:
        snapshot = self.storage.snapshot()
        self.conf_state = self._saved_conf_state = snapshot.conf_state
        self.applied_index = self._snapshot_index = snapshot.index
        self.applied_term = snapshot.term
        self._reads = Reads(self.nonce)
        self._unpersisted = deque()
        self._received = {}
        self.node = RawNode(
            Config(
                id=self.raft_id,
                storage=self.storage,
                rng=self.rng,
                election_tick=self.timing.election_ticks,
                heartbeat_tick=self.timing.heartbeat_ticks,
                applied=snapshot.index,
                max_size_per_msg=self.timing.message_bytes,
            )
        )
        if list(self.conf_state.voters) == [self.raft_id]:
            # A cluster's only voter can elect itself without waiting for the election timeout.
            self.node.campaign()

    def tick(self, now: float, tick_s: float) -> None:
        self._reads.tick()
        self.node.tick()
        self._transfer_if_disk_hangs(now, tick_s)

    def step_messages(self, messages: Sequence[api.Message]) -> None:
        """Pass messages from peers to Raft.

        If this node has rejoined under a new Raft id, messages addressed to its old id are dropped.
        """
        for message in messages:
            if message.to == self.raft_id:
                self._step_message(message)

    def step_snapshot(self, message: api.Message, store: Store) -> None:
        """Pass a snapshot message to Raft. `store` holds the snapshot's contents."""
        key = (message.snapshot.index, message.snapshot.term)
        self._received[key] = store
        self._step_message(message)
        wanted = self.node.raft.log.unstable.next_snapshot()
        if wanted is None or (wanted.index, wanted.term) != key:
            del self._received[key]  # Raft ignored the stale snapshot, so free its memory.

    def on_persisted(self, number: int, out: list[effects.Effect]) -> None:
        """Tell Raft that all log writes up to `number` have reached the disk."""
        while self._unpersisted:
            ready = self._unpersisted[0].ready
            if ready.number > number and ready.must_sync:
                break
            self._unpersisted.popleft()
            self._finish_write(ready, out)

    def on_snapshot_saved(self, index: int, out: list[effects.Effect]) -> None:
        """Compact the log after a snapshot, keeping the entries that slow followers need."""
        self._saving_snapshot = False
        if index <= self.storage.snapshot().index:
            return  # A newer snapshot has arrived from the leader in the meantime.
        self.storage.create_snapshot(index, self._saved_conf_state)
        near = self.storage.tail_start(self.timing.kept_bytes, index)
        near = max(near, index - self._kept_entries())
        kept_from = min(near, self._slowest_peer_index(index))
        compact_to = max(kept_from, self.storage.first_index() - 1)
        if compact_to >= self.storage.first_index():
            self.storage.compact(compact_to)
        out.append(effects.CompactLog(compact_to))

    def _slowest_peer_index(self, index: int) -> int:
        """Return the log index that the slowest active follower has reached.

        The result has a lower bound, so that a lagging follower can't block compaction forever.
        """
        peers = [p for p in self.node.status().progress.values() if p.recent_active]
        known = [max(p.match, p.pending_snapshot) for p in peers]
        lacking = [at for at in known if at + 1 >= self.storage.first_index()]
        bytes_max = _KEPT_INTERVALS_MAX * self.timing.snapshot_bytes
        furthest = max(
            index - _KEPT_INTERVALS_MAX * self._snapshot_interval(),
            self.storage.tail_start(bytes_max, index),
        )
        return max(min(lacking, default=index), furthest)

    def on_snapshot_failed(self) -> None:
        """Leave the log uncompacted and try again after the next snapshot interval."""
        self._saving_snapshot = False

    def request_read(self, token: int) -> None:
        self._reads.add(token)

    def propose(self, data: bytes) -> int | None:
        """Propose an entry and return its index, or None if Raft drops the proposal.

        Raise EntryTooLarge if the entry can't be sent to peers, since it would block replication.
        """
        if len(data) > ENTRY_BYTES_MAX:
            raise EntryTooLarge(len(data))
        try:
            return self.node.propose(data)
        except ProposalDropped:
            return None

    def propose_conf_change(self, change: api.ConfChange) -> str | None:
        """Propose a membership change. Return None on success, or the reason for failure."""
        if (size := change.ByteSize()) > ENTRY_BYTES_MAX:
            return str(EntryTooLarge(size))
        try:
            self.node.propose_conf_change(change)
        except ProposalDropped as dropped:
            return str(dropped)
        return None

    @property
    def leading(self) -> bool:
        return self.role is Role.LEADER

    @property
    def is_leader_ready(self) -> bool:
        """True if this manager is the leader and has applied all entries from earlier terms."""
        return self.leading and self.applied_term == self.term

    @property
    def term(self) -> int:
        return self.node.raft.term

    def process_readys(
        self,
        now: float,
        out: list[effects.Effect],
        on_entry: Callable[[AppliedEntry], None] = lambda _: None,
    ) -> list[AppliedEntry]:
        """Process a limited amount of Raft's pending output, and return the applied entries.

        `on_entry` is called for each of them, before the next one changes the store.
        """
        applied: list[AppliedEntry] = []
        self._start_read_rounds()
        readys = 0
        while self.node.has_ready():
            if readys == _READYS_PER_TURN or _changes_in(applied) > _CHANGES_PER_TURN:
                out.append(effects.Yield())
                break
            ready = self.node.ready()
            self._process_ready(ready, now, out)
            for entry in ready.committed_entries:
                applied.append(self._apply_entry(entry, out))
                on_entry(applied[-1])
            if ready.committed_entries:
                self.node.applied(self.applied_index)
            readys += 1
            # An election or a ReadIndex round may have just finished, so retry the waiting reads.
            self._start_read_rounds()
        out += [effects.ReadReady(token) for token in self._reads.pop_ready(self.applied_index)]
        self._take_snapshot_if_due(out)
        return applied

    def _process_ready(self, ready: Ready, now: float, out: list[effects.Effect]) -> None:
        self._update_role(ready, out)
        self._send_messages(ready.messages, out)
        self._persist_ready(ready, now, out)
        for state in ready.read_states:
            self._reads.confirm_round(state.request_ctx, state.index)
        if ready.snapshot is not None:
            self._restore_snapshot(ready.snapshot, out)

    def _update_role(self, ready: Ready, out: list[effects.Effect]) -> None:
        if ready.soft_state is None:
            return
        if ready.soft_state.lead != self.leader:
            self._reads.lost_leader()
        self.leader, self.role = ready.soft_state.lead, ready.soft_state.role
        if not self.leading:
            out.append(effects.RoleChanged(self.term, self.leader, leading=False))

    def _persist_ready(self, ready: Ready, now: float, out: list[effects.Effect]) -> None:
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        if ready.entries:
            self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)
        if ready.entries or ready.hard_state is not None or ready.snapshot is not None:
            out.append(
                effects.Persist(
                    ready.number, ready.snapshot, ready.entries, ready.hard_state, ready.must_sync
                )
            )
        if not ready.must_sync and not self._unpersisted:
            # Don't wait for the disk if only the commit index changed, as Raft can recover it.
            self._finish_write(ready, out)
        else:
            self._unpersisted.append(_Unpersisted(ready, now))

    def _finish_write(self, ready: Ready, out: list[effects.Effect]) -> None:
        self._send_messages(ready.messages_after_append, out)
        self.node.persisted(ready)

    def _send_messages(self, messages: Sequence[api.Message], out: list[effects.Effect]) -> None:
        if not messages:
            return
        plain = [m for m in messages if m.type != api.MSG_SNAP]
        if plain:
            out.append(effects.Send(plain))
        if len(plain) < len(messages):
            out += [effects.SendSnapshot(m) for m in messages if m.type == api.MSG_SNAP]

    def _apply_entry(self, entry: api.Entry, out: list[effects.Effect]) -> AppliedEntry:
        self.applied_index, self.applied_term = entry.index, entry.term
        if entry.type == api.ENTRY_CONF_CHANGE:
            return self._apply_conf_change(entry, out)
        if not entry.data:
            return AppliedEntry(entry.index, entry.term, (), ())
        payload = api.LogPayload.FromString(entry.data)
        outcome = self.store.apply(entry.index, entry.term, payload)
        if outcome.changes:
            out.append(effects.Changed(outcome.changes))
        return AppliedEntry(entry.index, entry.term, outcome.results, outcome.changes)

    def _apply_conf_change(self, entry: api.Entry, out: list[effects.Effect]) -> AppliedEntry:
        change = api.ConfChange.FromString(entry.data)
        try:
            self.conf_state = self.node.apply_conf_change(change)
        except ValueError:
            # Skip an invalid membership change. This is safe because every manager skips it.
            change = api.ConfChange()
        outcome = self.store.apply_member_change(entry.index, change, self.conf_state)
        if outcome.changes:
            out.append(effects.Changed(outcome.changes))
        out.append(effects.MembersChanged(list(self.store.members())))
        me = self.store.member(self.raft_id)
        if me is not None and me.removed:
            out.append(effects.Stop("this manager was removed from the cluster"))
        return AppliedEntry(entry.index, entry.term, outcome.results, outcome.changes, change)

    def _restore_snapshot(self, snapshot: api.Snapshot, out: list[effects.Effect]) -> None:
        """Replace the store with the one received in the leader's snapshot."""
        store = self._received.pop((snapshot.index, snapshot.term))
        self._received.clear()
        store.start_converting(self.store.converter)
        self.store = store
        self.conf_state = snapshot.conf_state
        self.applied_index = self._snapshot_index = snapshot.index
        self.applied_term = snapshot.term
        self.node.applied(snapshot.index)
        out.append(effects.Changed((), replaced=True))
        out.append(effects.MembersChanged(list(store.members())))

    def _take_snapshot_if_due(self, out: list[effects.Effect]) -> None:
        if self._saving_snapshot:
            return
        entries = self.applied_index - self._snapshot_index
        size = self.storage.size_between(self._snapshot_index, self.applied_index)
        if entries < self._snapshot_interval() and size < self.timing.snapshot_bytes:
            return
        self._saving_snapshot = True
        self._snapshot_index = self.applied_index
        self._saved_conf_state = self.conf_state
        cluster = self.store.cluster()
        older = cluster.spec.max_snapshots if cluster is not None else 0
        index, term = self.applied_index, self.applied_term
        out.append(effects.SaveSnapshot(index, term, self.conf_state, self.store_image(), older))

    def store_image(self) -> StoreImage:
        """Return a snapshot of the store at the last applied index."""
        return self.store.snapshot(self.applied_index, self.applied_term, self.conf_state)

    def _kept_entries(self) -> int:
        cluster = self.store.cluster()
        configured = cluster.spec.slow_follower_entries if cluster is not None else 0
        return configured or self.timing.kept_entries

    def _snapshot_interval(self) -> int:
        cluster = self.store.cluster() or api.Cluster()
        return cluster.spec.snapshot_interval or defaults.SNAPSHOT_INTERVAL

    def _start_read_rounds(self) -> None:
        if self.leader == 0:
            return
        while (context := self._reads.next_context()) is not None:
            self.node.read_index(context)

    def _step_message(self, message: api.Message) -> None:
        try:
            self.node.step(message)
        except (StepInvalidMessage, StepPeerNotFound):
            # Ignore messages from removed peers, and those without a sender or term. RaftCorrupt is
            # not caught, because a manager that has lost part of its log must stop.
            pass

    def _transfer_if_disk_hangs(self, now: float, tick_s: float) -> None:
        """Transfer leadership if a disk write takes longer than an election timeout.

        A leader with a hung disk still sends heartbeats and would block the cluster forever
        (hashicorp/raft#503).
        """
        limit = self.timing.election_ticks * tick_s
        if self.leading and self._unpersisted and now - self._unpersisted[0].issued_at > limit:
            self.transfer_leadership()

    def transfer_leadership(self) -> bool:
        """Start transferring leadership to an active voter.

        Return False if that isn't possible. Prefer up-to-date voters, because writes block until
        the new leader has caught up. Among those, avoid the voter that was tried most recently,
        since it may be unable to lead.
        """
        status = self.node.status()
        candidates = {
            raft_id: peer.match
            for raft_id, peer in status.progress.items()
            if raft_id != self.raft_id and peer.recent_active and not peer.is_learner
        }
        if not candidates or status.lead_transferee:
            return False
        near = max(candidates.values()) - self.timing.kept_entries
        *_, self._last_transferee = max(
            (match >= near, raft_id != self._last_transferee, match, raft_id)
            for raft_id, match in candidates.items()
        )
        self.node.transfer_leader(self._last_transferee)
        return True


def _changes_in(applied: Sequence[AppliedEntry]) -> int:
    return sum([len(entry.changes) for entry in applied])


def storage_from(
    snapshot: api.Snapshot | None, hard_state: api.HardState, entries: Sequence[api.Entry]
) -> MemoryStorage:
    """Build Raft's in-memory storage from the log that was read from disk."""
    storage = MemoryStorage()
    if snapshot is not None:
        storage.apply_snapshot(snapshot)
    storage.set_hard_state(hard_state)
    storage.append(entries)
    return storage
