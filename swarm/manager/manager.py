"""Runs the manager's state machine, feeding it events and performing the I/O that it requests.

All decisions are made in `ManagerCore`. This module runs on one event loop, and `raft_disk` writes
the log and snapshots in separate threads.
"""

import asyncio
import logging
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any, Protocol

import grpc.aio

from swarm import api
from swarm.host.background import Background
from swarm.host.disk import NoSpaceError
from swarm.manager.audit_logger import AuditLogger
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.cluster import admission
from swarm.manager.core.consensus.raft.errors import RaftCorrupt
from swarm.manager.core.controlapi.events.event_history import EventHistory
from swarm.manager.core.state_machine import TICK_S, ManagerCore
from swarm.manager.core.store import Store, StoreChange
from swarm.manager.core.store.objects import UnknownOperation, replacement_of
from swarm.manager.errors import Unavailable
from swarm.manager.garbage import NewRows, freeze_heap
from swarm.manager.node_log import log_node_change
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.manager.transport import RelayStream, Transport
from swarm.manager.watches import Watches
from swarm.model.calls.rejections import ErrorKind
from swarm.model.messages import copy_with
from swarm.model.services.sites import Visit

log = logging.getLogger(__name__)

# If the Raft timer fires this late, handle queued messages first. They may include a heartbeat that
# prevents an unnecessary election.
_LATE_S = 0.1
_EVENTS_PER_TURN = 64
_SNAPSHOT_RETRY_S = 1.0
# A session ends if its agent is this far behind, so that it can't fill the manager's memory.
UNREAD_MESSAGES_MAX = 10_000


class Recorder(Protocol):
    """The part of `ManagerMetrics` to which a manager reports."""

    def measure_proposal(self) -> AbstractContextManager[None]: ...
    def record_role(self, role: fx.RoleChanged) -> None: ...
    def record_changes(self, changes: Sequence[StoreChange]) -> None: ...
    def record_fsync(self, took_s: float) -> None: ...
    def record_snapshot(self, took_s: float) -> None: ...


@dataclass(frozen=True, slots=True)
class RemovedFromCluster:
    """The reason why this manager has left the Raft group.

    `superseded` is True if the cluster was recreated without this manager.
    """

    reason: str
    superseded: bool = False


@dataclass(slots=True)
class AgentSession:
    """An agent's stream and its queue of outgoing messages. None in the queue ends the stream."""

    session_id: str
    node_id: str
    outgoing: "asyncio.Queue[api.ManagerMessage | fx.SessionSend | None]"
    close_reason: str = ""
    close_kind: str = ErrorKind.OTHER


class Manager:
    """Drives a ManagerCore, and calls `stopped` when the manager is removed from the cluster."""

    def __init__(
        self,
        core: ManagerCore,
        disk: RaftDisk,
        address: str,
        open_channel: Callable[[str], grpc.aio.Channel],
        stopped: Callable[[RemovedFromCluster], None],
        fatal: Callable[[str], None],
    ) -> None:
        self.core = core
        self.watches = Watches()
        self.event_history = EventHistory()
        self.loop_lag_s = 0.0
        # This stays None if the node serves no metrics, so that they cost nothing.
        self.metrics: Recorder | None = None
        # The owner sets this, because the nodes are reached through objects that need the manager.
        self.sample_load: Callable[[fx.MeasureLoad], Awaitable[ev.LoadMeasured]] | None = None
        self.visit_sites: Callable[[Visit], Awaitable[list[api.SiteAnswer]]] | None = None
        # The sets of reachable Raft members from the last few timer ticks.
        self._reachable_before: deque[frozenset[int]] = deque()
        self.new_rows = NewRows()
        self.disk = disk
        self._stopped = stopped
        self._fatal = fatal
        self._transport = Transport(
            core.raft_id,
            address,
            lambda: self.store.incarnation,
            open_channel,
            lambda raft_id: self.submit(ev.PeerUnreachable(raft_id)),
            self._on_rejected,
        )
        self._relay = RelayStream(self.member_address, open_channel)
        self._events: deque[ev.Event] = deque()
        self._scheduled = False
        self._token = 0
        self._waiter_by_token: dict[int, asyncio.Future[Any]] = {}
        self._sessions: dict[str, AgentSession] = {}
        # Maps a node id to its sessions, newest last. A reconnecting node briefly has several.
        self._sessions_of: dict[str, list[AgentSession]] = {}
        self._role_changed = asyncio.Event()
        self._tasks = Background()
        self._is_stopped = False
        self._started_at_ns = time.time_ns()
        self._audit_logger = AuditLogger(self.store.audit.last_number, self._started_at_ns)

    async def start(self, known_members: Sequence[api.Member] = ()) -> None:
        """Start the manager. Use `known_members` as peers until the Raft log has a member list."""
        self.disk.start(
            self._on_persisted,
            lambda enough: self.submit(ev.DiskSpace(enough)),
            self._fatal,
        )
        self._transport.set_members([*known_members, *self.store.members()])
        self._tasks.spawn(self._run_ticker())
        self.submit(ev.Tick())
        freeze_heap()

    async def stop(self) -> None:
        """Stop immediately. To transfer leadership, call `resign` first."""
        self._is_stopped = True
        self._audit_logger.log_new_records(self.store.audit)
        for session in list(self._sessions.values()):
            self._end_session(session, "this manager is stopping")
        await self._tasks.cancel()
        for future in self._waiter_by_token.values():
            if not future.done():
                future.set_exception(Unavailable("this manager is stopping"))
        await self._relay.close()
        await self._transport.close()
        await self.disk.close()

    async def resign(self, timeout_s: float = 3.0) -> None:
        """Transfer leadership if this manager is the leader and another voter is reachable."""
        if not self.leading or not self._has_transferee():
            return
        self.submit(ev.Resign())
        deadline = time.monotonic() + timeout_s
        while self.leading and time.monotonic() < deadline:
            await self.role_change(0.1)
        if not self.leading:
            log.info("leadership is handed over")

    def _has_transferee(self) -> bool:
        reachable = self.reachable_members() or frozenset[int]()
        others = reachable - {self.core.raft_id}
        return any(member.raft_id in others for member in self.store.voters())

    async def _run_ticker(self) -> None:
        loop = asyncio.get_running_loop()
        # Remember reachable peers for one heartbeat interval, plus one tick to allow for the
        # response.
        ticks = self.core.consensus.timing.heartbeat_ticks + 1
        self._reachable_before = deque(maxlen=ticks)
        due = loop.time() + TICK_S
        while True:
            await asyncio.sleep(max(0.0, due - loop.time()))
            self.loop_lag_s = loop.time() - due
            if self.loop_lag_s > _LATE_S:
                await asyncio.sleep(0.005)
            due = loop.time() + TICK_S
            self._reachable_before.append(self.core.reachable_members() or frozenset())
            self.submit(ev.Tick())

    def reachable_members(self) -> frozenset[int] | None:
        """Return the raft ids of recently active members, or None if this isn't the leader.

        Raft marks all peers as inactive at each quorum check, so the last few ticks are included.
        """
        reachable = self.core.reachable_members()
        return None if reachable is None else reachable.union(*self._reachable_before)

    @property
    def store(self) -> Store:
        return self.core.store

    @property
    def leading(self) -> bool:
        return self.core.leading

    @property
    def node_id(self) -> str:
        """The id of this manager's node, or "" until the store has this member."""
        return (self.store.member(self.core.raft_id) or api.Member()).node_id

    @property
    def hostname(self) -> str:
        """The name by which messages call this manager's node."""
        return self.store.node_name(self.node_id)

    @property
    def connected_nodes(self) -> int:
        """The number of nodes whose agent has a session with this manager."""
        return len(self._sessions_of)

    def member_address(self, raft_id: int) -> str:
        member = self.store.member(raft_id)
        return member.address if member is not None and not member.removed else ""

    async def propose(self, transaction: api.Transaction) -> api.Result:
        """Commit a transaction and return its result once it is applied, or raise Unavailable."""
        with self.metrics.measure_proposal() if self.metrics is not None else nullcontext():
            answer: fx.Answer = await self._ask_core(lambda token: ev.Propose(token, transaction))
            if answer.result is None:
                raise Unavailable(answer.refused or "leadership changed while it was under way")
            return answer.result

    async def read(self, timeout_s: float) -> None:
        """Wait until the store contains everything that was committed before this call."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._ask_core(ev.Read)
        except TimeoutError:
            raise Unavailable(self.no_leader_message()) from None

    async def join_raft(self, node_id: str, address: str, join_address: str) -> int:
        """Add a node to the Raft group and return its new raft id."""
        raft_id = secrets.randbits(63) | 1
        answer: fx.JoinAnswer = await self._ask_core(
            lambda token: ev.JoinRaft(token, node_id, address, join_address, raft_id)
        )
        if answer.refused:
            raise Unavailable(answer.refused)
        return answer.raft_id

    def set_address(self, address: str) -> None:
        """Set the address that this manager announces when it connects to its peers."""
        if self._transport.address != address:
            self._transport.address = address
            self._transport.reconnect()

    def lost_members(self) -> list[tuple[api.Member, str]]:
        """Return (member, new address) for each unreachable member that has moved."""
        reachable = self.reachable_members()
        if reachable is None:
            return []
        found = [(self.store.member(key), where) for key, where in self._transport.moved.items()]
        return [(m, where) for m, where in found if m is not None and m.raft_id not in reachable]

    async def move_member(self, member: api.Member, address: str, join_address: str) -> None:
        """Commit a member's new address. Raise Unavailable if leadership is lost."""
        moved = copy_with(member, address=address, join_address=join_address)
        if (
            await self.propose(api.Transaction(changes=[replacement_of(moved)]))
        ).code != api.RESULT_OK:
            return  # the member was modified concurrently, so the caller will retry
        log.info("manager %x is now at %s (before: %s)", member.raft_id, address, member.address)

    async def role_change(self, timeout_s: float) -> None:
        """Wait until the leader changes or the timeout expires."""
        event = self._role_changed
        try:
            async with asyncio.timeout(timeout_s):
                await event.wait()
        except TimeoutError:
            pass

    def no_leader_message(self) -> str:
        return (
            "The swarm does not have a leader. It's possible that too few managers are online. "
            "Make sure more than half of the managers are online."
        )

    def introduce_peer(self, raft_id: int, address: str) -> None:
        self._transport.introduce_peer(raft_id, address)

    def open_session(self, node_id: str) -> AgentSession:
        session = AgentSession(secrets.token_hex(8), node_id, asyncio.Queue())
        self._sessions[session.session_id] = session
        self._sessions_of.setdefault(node_id, []).append(session)
        self.submit(ev.SessionOpened(session.session_id, node_id))
        return session

    def close_session(self, session: AgentSession) -> None:
        if self._forget_session(session.session_id) is not None:
            self.submit(ev.SessionClosed(session.session_id))

    def _forget_session(self, session_id: str) -> AgentSession | None:
        session = self._sessions.pop(session_id, None)
        if session is not None:
            others = [s for s in self._sessions_of.pop(session.node_id) if s is not session]
            if others:
                self._sessions_of[session.node_id] = others
        return session

    def session_of(self, node_id: str) -> AgentSession | None:
        """Return the node's newest session with this manager, or None."""
        sessions = self._sessions_of.get(node_id)
        return sessions[-1] if sessions else None

    def reconnect(self) -> None:
        """Reconnect to the other managers with the node's renewed certificate."""
        self._transport.reconnect()
        self._relay.reconnect()

    def submit(self, event: ev.Event) -> None:
        """Queue an event for the manager's state machine, which handles events in order."""
        self._events.append(event)
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._handle_waiting)

    def _handle_waiting(self) -> None:
        self._scheduled = False
        if self._is_stopped:
            return  # events can still arrive after the log has been closed
        count = min(len(self._events), _EVENTS_PER_TURN)
        events = [self._events.popleft() for _ in range(count)]
        loop = asyncio.get_running_loop()
        try:
            for effect in self.core.handle_all(events, loop.time(), time.time_ns()):
                self._perform_effect(effect)
            # The leader logs a record before its caller gets the answer. Followers log a tick's
            # records together, which takes much less CPU time.
            if self.leading or any(isinstance(event, ev.Tick) for event in events):
                self._audit_logger.log_new_records(self.store.audit)
        except (RaftCorrupt, UnknownOperation) as error:
            self._fatal(str(error))
        except Exception as error:
            log.exception("the manager's core failed")
            self._fatal(f"internal error: {error!r}")
        if self._events and not self._scheduled:
            self._scheduled = True
            loop.call_soon(self._handle_waiting)

    def _perform_effect(self, effect: fx.Effect) -> None:
        match effect:
            case fx.Persist():
                self.disk.persist(effect)
            case fx.Send(messages):
                self._transport.send(messages)
            case fx.Answer(token) | fx.ReadReady(token) | fx.JoinAnswer(token):
                future = self._waiter_by_token.get(token)
                if future is not None and not future.done():
                    future.set_result(effect)
            case fx.Changed():
                self._on_changed(effect)
            case fx.SessionSend():
                self._send_to_agent(effect)
            case fx.SessionClose(session_id, reason, kind):
                session = self._forget_session(session_id)
                if session is not None:
                    session.close_kind = kind
                    self._end_session(session, reason)
            case fx.Relay(raft_id, batch):
                self._relay.send(raft_id, batch)
            case fx.RoleChanged():
                self._on_role_changed(effect)
            case fx.MembersChanged(members):
                self._transport.set_members(members)
            case fx.SendSnapshot(message):
                self._tasks.spawn(self._send_snapshot(message))
            case fx.SaveSnapshot():
                self._tasks.spawn(self._save_snapshot(effect))
            case fx.CompactLog(index):
                self.disk.compact(index)
            case fx.MeasureLoad():
                self._tasks.spawn(self._measure_load(effect))
            case fx.VisitSites(visit):
                self._tasks.spawn(self._visit_sites(visit))
            case fx.Yield():
                asyncio.get_running_loop().call_soon(self.submit, ev.Resume())
            case fx.Notice(text, error):
                log.log(logging.INFO if error is None else logging.ERROR, text, exc_info=error)
            case fx.Stop(reason):
                self._stopped(RemovedFromCluster(reason))

    def _on_persisted(self, number: int, took_s: float) -> None:
        self.submit(ev.Persisted(number))
        if self.metrics is not None:
            self.metrics.record_fsync(took_s)

    def _on_changed(self, effect: fx.Changed) -> None:
        self.watches.publish(effect)
        self.event_history.record_changes(effect.changes, self.store)
        self.new_rows.count_rows(len(effect.changes))
        if any(change.table == api.TABLE_MEMBER for change in effect.changes):
            self._transport.set_members(self.store.members())
        for change in effect.changes:
            # A restarted manager applies old entries again, and has already logged them.
            if change.table == api.TABLE_NODE and change.at_ns >= self._started_at_ns:
                log_node_change(change)
        if self.metrics is not None:
            self.metrics.record_changes(effect.changes)

    def _on_role_changed(self, effect: fx.RoleChanged) -> None:
        who = "this manager" if effect.leading else f"manager {effect.leader:x}"
        log.info("term %d: %s", effect.term, f"{who} leads" if effect.leader else "no leader")
        self._role_changed.set()
        self._role_changed = asyncio.Event()
        if self.metrics is not None:
            self.metrics.record_role(effect)

    def _send_to_agent(self, send: fx.SessionSend) -> None:
        session = self._sessions.get(send.session_id)
        if session is None:
            return
        session.outgoing.put_nowait(send if send.shared or send.is_large else send.message)
        if session.outgoing.qsize() >= UNREAD_MESSAGES_MAX:
            self.close_session(session)
            self._end_session(session, "the agent has too many unread messages")

    def _end_session(self, session: AgentSession, reason: str) -> None:
        session.close_reason = reason
        session.outgoing.put_nowait(None)

    async def _measure_load(self, effect: fx.MeasureLoad) -> None:
        if self.sample_load is not None:
            self.submit(await self.sample_load(effect))

    async def _visit_sites(self, visit: Visit) -> None:
        if self.visit_sites is not None:
            self.submit(ev.SitesVisited(visit.service_id, await self.visit_sites(visit)))

    async def _send_snapshot(self, message: api.Message) -> None:
        pieces = self.disk.files.read_snapshot(message.snapshot.index)
        try:
            ok = await self._transport.send_snapshot(message, pieces)
        except Exception:
            log.exception("snapshot %d can't be sent", message.snapshot.index)
            ok = False
        if not ok:
            # Without this pause, Raft would immediately resend the snapshot to a peer whose disk
            # may be full.
            await asyncio.sleep(_SNAPSHOT_RETRY_S)
        self.submit(ev.SnapshotSent(message.to, ok))

    async def _save_snapshot(self, effect: fx.SaveSnapshot) -> None:
        started = time.monotonic()
        try:
            await self.disk.save_snapshot(effect)
        except NoSpaceError as error:
            self.submit(ev.SnapshotFailed(f"no snapshot was saved: {error}"))
            return
        except Exception as error:
            self._fatal(f"cannot write a snapshot: {error}")
            return
        self.submit(ev.SnapshotSaved(effect.index))
        if self.metrics is not None:
            self.metrics.record_snapshot(time.monotonic() - started)

    async def _ask_core(self, make_event: Callable[[int], ev.Event]) -> Any:
        if self._is_stopped:
            raise Unavailable("this manager is stopping")
        token = self._token = self._token + 1
        future = self._waiter_by_token[token] = asyncio.get_running_loop().create_future()
        self.submit(make_event(token))
        try:
            return await future
        finally:
            del self._waiter_by_token[token]

    def _on_rejected(self, raft_id: int, reason: str) -> None:
        log.warning("manager %x rejects our messages: %s", raft_id, reason)
        word = reason.partition(":")[0]
        if word == admission.REMOVED:
            self._stopped(RemovedFromCluster("this manager was removed from the cluster"))
        elif word == admission.SUPERSEDED:
            self._stopped(
                RemovedFromCluster(
                    "the cluster was recreated without this manager", superseded=True
                )
            )
