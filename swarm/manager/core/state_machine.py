"""The manager as a pure state machine: `handle(event, now, now_ns)` returns effects.

It combines Raft, the store, the proposer, agent sessions and, on the leader, the reconciler. Each
call handles the event, processes Raft's output, reacts to applied entries and submits new
proposals. The real manager and the simulator both run this code.
"""

from collections.abc import Sequence

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import AppliedEntry, Consensus, EntryTooLarge, Timing
from swarm.manager.core.consensus.proposer import Proposer
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.consensus.raft.config import Rng
from swarm.manager.core.dispatcher.lease_reads import LeaseReads
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.dispatcher.status_forwarder import StatusForwarder
from swarm.manager.core.leader.leadership import Leadership
from swarm.manager.core.leader.reconciler import Budget
from swarm.manager.core.quarantine import reason_of
from swarm.manager.core.store import Ids, Store, StoreChange
from swarm.model.calls.message_limits import clamp_message
from swarm.model.calls.rejections import NODE_DISPLACED, NODE_TOO_OLD, ErrorKind
from swarm.model.cluster.features import is_too_old
from swarm.model.cluster.scale import Scale
from swarm.model.limits import FROM_NODE, NOTICE_PERIOD_S

TICK_S = 0.1
# Status reports are batched for up to this many seconds before they are forwarded.
_FLUSH_S = 0.05
# The reconciler waits up to this many seconds for users' writes to commit. It runs on the same
# event loop, so starting sooner would slow those writes down.
_USERS_FIRST_S = 0.005
# A leader with a full disk waits this long between attempts to step down, because the other
# managers' disks may be full too.
_DISK_FULL_TRANSFER_RETRY_S = 60.0
# The maximum number of times to apply and propose log entries while handling one event.
_ROUNDS_MAX = 4


class ManagerCore:
    """All decision logic of one manager, without any I/O.

    `storage` and `store` hold the state loaded from disk. `nonce` is eight random bytes.
    """

    def __init__(
        self,
        *,
        raft_id: int,
        storage: MemoryStorage,
        store: Store,
        rng: Rng,
        ids: Ids,
        nonce: bytes,
        timing: Timing | None = None,
        budget: Budget | None = None,
        scale: Scale | None = None,
    ) -> None:
        self.raft_id = raft_id
        self.consensus = Consensus(raft_id, storage, store, rng, nonce, timing or Timing())
        self._scale = scale or Scale()
        self.sessions = Sessions(self._scale)
        self._lease_reads = LeaseReads()
        self._limit_warned_at: dict[str, float] = {}
        self._known_store = store
        # Maps every open session to its node, even before the agent has sent its first message.
        self._node_id_by_session: dict[str, str] = {}
        self._ids = ids
        self._budget = budget or Budget()
        self._proposer = Proposer()
        self._leadership: Leadership | None = None
        self._forwarder = StatusForwarder()
        self._flush_at = 0.0
        # The time at which the reconciler started waiting for users' writes to commit. We can't use
        # the age of the writes instead, because on a slow disk they may already be older than the
        # timeout.
        self._yielding_since: float | None = None
        self._leaderless_since: float | None = None
        self._ticked_at: float | None = None
        self._has_disk_space = True
        # The earliest time at which a leader with a full disk may try to step down again.
        self._disk_full_transfer_at = 0.0
        self._resigning = False
        self._logged_superseded = False
        self._known_leader = (0, 0)

    @property
    def store(self) -> Store:
        return self.consensus.store

    @property
    def leader(self) -> int:
        """The Raft id of the current leader, or 0 if none is known."""
        return self.consensus.leader

    @property
    def leading(self) -> bool:
        return self.consensus.leading

    @property
    def is_leader_ready(self) -> bool:
        """True if this manager is the leader and has applied all entries from earlier terms."""
        return self.consensus.is_leader_ready

    def is_up(self, node_id: str) -> bool:
        node = self.store.node(node_id)
        return node is not None and node.status.state == api.NODE_STATE_READY

    def reachable_members(self) -> frozenset[int] | None:
        """Return the Raft ids of recently active members, or None if this isn't the leader."""
        return frozenset(self.consensus.node.list_active()) if self.leading else None

    def reserved_resources(self, node_id: str) -> api.Resources | None:
        """Return what the node's tasks have reserved, or None if this manager doesn't know."""
        leadership = self._leadership
        return leadership.reserved_resources(node_id) if leadership is not None else None

    def handle(self, event: ev.Event, now: float, now_ns: int) -> list[fx.Effect]:
        """Handle one event and return the effects to perform, in order."""
        return self.handle_all((event,), now, now_ns)

    def handle_all(self, events: Sequence[ev.Event], now: float, now_ns: int) -> list[fx.Effect]:
        """Handle several events as a batch that shares one log append and one send per peer."""
        out: list[fx.Effect] = []
        for event in events:
            if isinstance(event, ev.Request):
                try:
                    self._handle_request(event, now, now_ns, out)
                except Exception as error:
                    self._fail_request(event, error, out)
            else:
                self._handle_raft_event(event, now, out)
        users_first = self._users_go_first(now)
        for _ in range(_ROUNDS_MAX):
            entries = self.consensus.process_readys(
                now, out, lambda entry: self.sessions.apply_changes(entry.changes, self.store, now)
            )
            if self.store is not self._known_store:
                self._known_store = self.store
                self._forwarder.store_replaced(self.store, set(self._node_id_by_session.values()))
            for entry in entries:
                self._on_applied(entry, out)
            self._forward_reports(now, out)
            self._update_leadership(now, now_ns, out, users_first)
            if not self._propose_pending(now, now_ns, out):
                break
        if self._lease_reads.waiting:
            out = list(self._lease_reads.answer_ready(out, self.store))
        more = self._flush_sessions(now, out)
        if self._reconciler_wants_turn(now) or more:
            out.append(fx.Yield())
        return out

    def _handle_raft_event(self, event: ev.RaftEvent, now: float, out: list[fx.Effect]) -> None:
        # The most frequent events are matched first.
        match event:
            case ev.Received():
                self.consensus.step_messages(event.messages)
            case ev.Persisted():
                self.consensus.on_persisted(event.number, out)
            case ev.Read():
                self.consensus.request_read(event.token)
            case ev.Resume():
                pass
            case ev.Tick():
                self._on_tick(now, out)
            case ev.SnapshotSaved():
                self.consensus.on_snapshot_saved(event.index, out)
            case ev.SnapshotFailed():
                out.append(fx.Notice(event.reason))
                self.consensus.on_snapshot_failed()
            case ev.SnapshotReceived():
                self.consensus.step_snapshot(event.message, event.store)
            case ev.SnapshotSent():
                self.consensus.node.report_snapshot(event.raft_id, event.ok)
            case ev.PeerUnreachable():
                self.consensus.node.report_unreachable(event.raft_id)
            case ev.Resign():
                self._resigning = True
                if self.leading:
                    self.consensus.transfer_leadership()
            case ev.DiskSpace():
                self._on_disk_space(event, now, out)

    def _handle_request(
        self, event: ev.Request, now: float, now_ns: int, out: list[fx.Effect]
    ) -> None:
        match event:
            case ev.Propose():
                self._on_propose(event, out)
            case ev.SessionMessage():
                self._on_agent_message(event, now, now_ns, out)
            case ev.Relayed():
                self._on_relayed(event, now, out)
            case ev.LargeMessageSent():
                self.sessions.large_message_sent(event.session_id)
            case ev.SessionOpened():
                self._node_id_by_session[event.session_id] = event.node_id
            case ev.SessionClosed():
                if node_id := self._node_id_by_session.pop(event.session_id, None):
                    self._forwarder.add_session_end(node_id, event.session_id, now)
                self.sessions.close_session(event.session_id)
            case ev.LoadMeasured():
                if self._leadership is not None:
                    self._leadership.record_load(event)
            case ev.SitesVisited():
                if self._leadership is not None:
                    self._leadership.record_visit(event)
            case ev.JoinRaft() if self._leadership is not None:
                self._leadership.add_learner(event, now_ns, out)
            case ev.JoinRaft():
                out.append(fx.JoinAnswer(event.token, 0, "this manager is not the leader"))

    def _fail_request(self, event: ev.Request, error: Exception, out: list[fx.Effect]) -> None:
        reason = reason_of(error)
        out.append(fx.Notice(f"{type(event).__name__} failed: {reason}", error))
        if isinstance(event, ev.Propose):
            out.append(fx.Answer(event.token, None, f"internal error: {reason}"))
        elif isinstance(event, ev.JoinRaft):
            out.append(fx.JoinAnswer(event.token, 0, f"internal error: {reason}"))
        elif isinstance(event, ev.SessionMessage):
            reason = f"the manager failed to handle its message: {reason}"
            self._close_session(event.session_id, reason, out)

    def _on_tick(self, now: float, out: list[fx.Effect]) -> None:
        self.consensus.tick(now, TICK_S)
        if self._leadership is not None and self._ticked_at is not None:
            late_s = now - self._ticked_at - TICK_S
            # If the leader was blocked for more than a tick, extend the heartbeat deadlines. Ignore
            # shorter delays, or timer jitter would add up and hide dead nodes.
            if late_s > TICK_S:
                self._leadership.extend_deadlines(late_s)
        self._ticked_at = now
        self._close_sessions_without_leader(now, out)
        if self._resigning and self.leading:
            self.consensus.transfer_leadership()
        self._transfer_if_disk_full(now)

    def _on_disk_space(self, event: ev.DiskSpace, now: float, out: list[fx.Effect]) -> None:
        """Record whether the disk is full. If it is, a leader creates nothing and steps down."""
        self._has_disk_space = event.enough
        if not event.enough:
            out.append(fx.Notice("The disk is too full for the cluster's log. Free some space."))
            self._disk_full_transfer_at = now
            self._transfer_if_disk_full(now)

    def _transfer_if_disk_full(self, now: float) -> None:
        """Try to transfer leadership if the disk is full.

        This runs on every tick, because a manager can be elected while its disk is already full.
        """
        if self._has_disk_space or not self.leading or now < self._disk_full_transfer_at:
            return
        if self.consensus.transfer_leadership():
            self._disk_full_transfer_at = now + _DISK_FULL_TRANSFER_RETRY_S

    def _on_propose(self, event: ev.Propose, out: list[fx.Effect]) -> None:
        refused = ""
        if not self.is_leader_ready:
            refused = "this manager is not the leader"
        elif not self._has_disk_space and _creates_objects(event.transaction):
            # The rest of the log's last segment is the reserve for removals.
            refused = (
                "The leader's disk is too full for the cluster's log. Free some space there, "
                "for example with `swarmctl service rm` or `swarmctl image prune`."
            )
        elif not self._proposer.add(event.token, event.transaction):
            refused = "Too many changes are waiting. Try again in a moment."
        if refused:
            out.append(fx.Answer(event.token, None, refused))

    def _on_agent_message(
        self, event: ev.SessionMessage, now: float, now_ns: int, out: list[fx.Effect]
    ) -> None:
        node_id = self._node_id_by_session.get(event.session_id)
        if node_id is None:
            return
        session_id, message = event.session_id, event.message
        self._enforce_limits(node_id, message, now, out)
        kind = message.WhichOneof("kind")
        if kind == "hello" and self._is_superseded(message.hello, out):
            self._close_session(session_id, "this cluster was replaced by a newer one", out)
            return
        if kind == "hello" and is_too_old(message.hello.description, self.store.cluster()):
            self._close_session(session_id, NODE_TOO_OLD, out)
            return
        if kind != "hello" and not self.sessions.is_open(session_id):
            return  # Otherwise a node could stay up while a recovered cluster awaits its report.
        if self.sessions.is_displaced(session_id, message, self.store.node(node_id)):
            self._close_session(session_id, NODE_DISPLACED, out, ErrorKind.NODE_DISPLACED)
            return
        self._forwarder.add_heartbeat(node_id, session_id, message, now)
        match kind:
            case "hello":
                hello, row = message.hello, self.store.node(node_id)
                self._forwarder.add_description(node_id, hello.description, hello.address, row)
                older = self.sessions.open_session(session_id, node_id, hello, now)
                if older is not None:
                    self._close_session(older, "the agent has connected again", out)
            case "heartbeat":
                out.append(self.sessions.answer_heartbeat(session_id, self.store, now_ns))
            case "description":
                row = self.store.node(node_id)
                self._forwarder.add_description(node_id, message.description, "", row)
            case "leases":
                if token := self._lease_reads.add_request(session_id, node_id, message.leases):
                    self.consensus.request_read(token)
            case "statuses":
                updates = message.statuses.updates
                unstored = self.sessions.ingest_statuses(session_id, updates, self.store, now)
                self._forwarder.add_statuses(unstored)
            case _:
                pass

    def _enforce_limits(
        self, node_id: str, message: Message, now: float, out: list[fx.Effect]
    ) -> None:
        """Truncate oversized fields in an agent's message, and log a rate-limited warning."""
        violation = clamp_message(message, FROM_NODE)
        if violation and now >= self._limit_warned_at.get(node_id, float("-inf")) + NOTICE_PERIOD_S:
            self._limit_warned_at[node_id] = now
            text = f"Node {node_id} sends more data than allowed. The rest is ignored: {violation}"
            out.append(fx.Notice(text))

    def _is_superseded(self, hello: api.SessionHello, out: list[fx.Effect]) -> bool:
        """Return True if the agent reports that the cluster was recreated without this manager.

        This only logs a warning, because a single agent must not be able to stop a manager.
        """
        cluster = self.store.cluster()
        if cluster is None or hello.incarnation <= cluster.incarnation:
            return False
        if not self._logged_superseded:
            self._logged_superseded = True
            out.append(
                fx.Notice(
                    "This manager belongs to an old cluster. Its nodes follow a newer one, "
                    "made by `init --force-new-cluster` or `cluster restore`. Run `swarmctl "
                    "leave --force` here, then join the new cluster."
                )
            )
        return True

    def _on_relayed(self, event: ev.Relayed, now: float, out: list[fx.Effect]) -> None:
        """Apply forwarded agent reports. A follower drops them, and the sender retries."""
        if self._leadership is None:
            return
        for heartbeat in event.batch.nodes:
            self._enforce_limits(heartbeat.node_id, heartbeat, now, out)
        for update in event.batch.statuses:
            task = self.store.task(update.task_id)
            self._enforce_limits(task.node_id if task is not None else "", update, now, out)
        self._leadership.apply_reports(event.batch, now, self._proposer)

    def _close_sessions_without_leader(self, now: float, out: list[fx.Effect]) -> None:
        """Disconnect the agents if there has been no leader for a long time.

        They will then try another manager.
        """
        if self.leader:
            self._leaderless_since = None
            return
        if self._leaderless_since is None:
            self._leaderless_since = now
        timeout_s = 2 * self.consensus.timing.election_ticks * TICK_S
        if now - self._leaderless_since > timeout_s:
            for session_id in list(self._node_id_by_session):
                self._close_session(session_id, "this manager can't find a leader", out)

    def _close_session(
        self, session_id: str, reason: str, out: list[fx.Effect], kind: str = ErrorKind.OTHER
    ) -> None:
        self._node_id_by_session.pop(session_id, None)
        self.sessions.close_session(session_id)
        out.append(fx.SessionClose(session_id, reason, kind))

    def _on_applied(self, entry: AppliedEntry, out: list[fx.Effect]) -> None:
        """Pass an applied entry to waiting clients and the reconciler."""
        out.extend(self._proposer.on_applied(entry.index, entry.results))
        if entry.changes:
            self._report_failures(out)
            self._drop_stored_reports(entry.changes)
        if self._leadership is not None:
            self._leadership.on_applied(entry, out)

    def _drop_stored_reports(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if change.table == api.TABLE_TASK:
                self._forwarder.task_stored(change.row.id, self.store.task(change.row.id))
            elif change.table == api.TABLE_NODE:
                self._forwarder.node_stored(change.row.id, self.store.node(change.row.id))

    def _users_go_first(self, now: float) -> bool:
        """Return True if the reconciler should be delayed in favor of pending user writes."""
        since = self._yielding_since
        if self._proposer.has_waiters and (since is None or now - since < _USERS_FIRST_S):
            return True
        self._yielding_since = None
        return False

    def _reconciler_wants_turn(self, now: float) -> bool:
        """Return True if the reconciler should run again immediately.

        If users have writes pending, the reconciler waits for those to commit first.
        """
        if self._leadership is None or not self._leadership.has_work(now):
            return False
        if not self._proposer.has_waiters:
            return True
        if self._yielding_since is None:
            self._yielding_since = now
        return False

    def _update_leadership(
        self, now: float, now_ns: int, out: list[fx.Effect], users_first: bool
    ) -> None:
        self._track_leader()
        if self._leadership is not None and not self._leadership.is_current:
            self._leadership.reject_joins(out)
            self._leadership = None
            out.extend(self._proposer.lost_leadership())
        if self._leadership is None:
            if self.is_leader_ready:
                self._leadership = Leadership(
                    self.consensus, self._ids, now, self._budget, self._scale
                )
                # A new leader announces itself only once it is ready to accept writes.
                out.append(fx.RoleChanged(self.consensus.term, self.leader, leading=True))
        elif not users_first:
            self._leadership.run_reconciler(now, now_ns, out)

    def _track_leader(self) -> None:
        known = (self.consensus.term, self.leader)
        if known != self._known_leader:
            self._known_leader = known
            self._forwarder.leader_changed()
            if self.leading:
                self._resigning = False

    def _propose_pending(self, now: float, now_ns: int, out: list[fx.Effect]) -> bool:
        """Submit waiting transactions to Raft. Return True if any entry was proposed."""
        proposed = False
        if not self.is_leader_ready:
            return proposed
        while self._proposer.wants_to_propose:
            payload, tokens = self._proposer.next_batch(now_ns)
            try:
                index = self.consensus.propose(payload.SerializeToString())
            except EntryTooLarge as error:
                out += [fx.Notice(str(error)), *self._proposer.reject_batch(tokens, str(error))]
                continue
            if index is None:
                self._proposer.put_back(payload, tokens)
                break
            self._proposer.mark_proposed(index, tokens)
            proposed = True
        if self._leadership is not None:
            proposed |= self._leadership.propose_pending(now, now_ns, out)
        return proposed

    def _flush_sessions(self, now: float, out: list[fx.Effect]) -> bool:
        """Send pending messages to agents. Return True if more are waiting."""
        flush = self.sessions.flush(self.store, now)
        self._report_failures(out)
        out.extend(flush.messages)
        self._forwarder.add_statuses(flush.statuses)
        for session_id, reason in flush.close.items():
            self._close_session(session_id, reason, out)
        return flush.more

    def _report_failures(self, out: list[fx.Effect]) -> None:
        """Quarantine objects that caused dispatcher exceptions. A follower only logs the errors."""
        failures = self.sessions.quarantine.pop_failures()
        if failures and self._leadership is not None:
            self._leadership.quarantine_objects(failures)
        elif failures:
            out.extend(failure.to_notice(self.store) for failure in failures)

    def _forward_reports(self, now: float, out: list[fx.Effect]) -> None:
        """Send batched agent reports to the leader, or apply them if this is the leader."""
        if self._leadership is not None:
            batch = self._forwarder.next_batch(now)
            if batch is not None:
                self._leadership.apply_reports(batch, now, self._proposer)
        elif self.leader and not self.leading and now >= self._flush_at:
            batch = self._forwarder.next_batch(now)
            if batch is not None:
                out.append(fx.Relay(self.leader, batch))
                self._flush_at = now + _FLUSH_S


def _creates_objects(transaction: api.Transaction) -> bool:
    return any(change.HasField("create") for change in transaction.changes)
