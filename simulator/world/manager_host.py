"""Runs the real ManagerCore against a simulated disk, network and clock."""

from __future__ import annotations

import functools
import zlib
from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING

from simulator.violation import Violation
from simulator.world.disk import Disk
from simulator.world.loop import Process, Restartable, Running, Signal, spawn
from simulator.world.sites import visit_sites
from swarm import api
from swarm.host.disk import CorruptFileError, FatalDiskError, NoSpaceError
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.cluster import admission
from swarm.manager.core.consensus.consensus import AppliedEntry
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.state_machine import TICK_S, ManagerCore
from swarm.manager.core.store import RandomIds, Store

if TYPE_CHECKING:
    from simulator.world.agent_host import AgentStream
    from simulator.world.cluster import Cluster
    from simulator.world.machine import Machine

# The minimum interval between reports of an unreachable peer, like the real transport's backoff.
_UNREACHABLE_S = 0.2
_SNAPSHOT_TIMEOUT_S = 5.0
# A large message to an agent stays in the manager's queue for this long.
_LARGE_MESSAGE_S = 0.02
# The delay before a manager is restarted after a fatal error.
_SUPERVISOR_S = 1.0


class ObservedCore(ManagerCore):
    """A ManagerCore that passes every applied log entry to an observer."""

    observer: Callable[[AppliedEntry], None]

    def _on_applied(self, entry: AppliedEntry, out: list[fx.Effect]) -> None:
        self.observer(entry)
        super()._on_applied(entry, out)


class ManagerHost(Restartable):
    """The manager of one machine. Its disk and Raft ID survive restarts of the process."""

    def __init__(self, cluster: Cluster, machine: Machine, raft_id: int, disk: Disk) -> None:
        super().__init__(cluster.loop)
        self.cluster = cluster
        self.machine = machine
        self.name = machine.name
        self.raft_id = raft_id
        self.disk = disk
        self.core: ObservedCore | None = None
        # True if a fault has corrupted or erased the Raft log, so the manager must refuse to start.
        self.log_is_damaged = False
        self.peers: dict[int, str] = {}
        self._known_ids: set[int] = set()
        self._introduced: dict[int, str] = {}
        self._known: Sequence[api.Member] = ()
        self._paused = False
        # Incoming events are handled in batches. `_turning` is True while a batch is scheduled.
        self._events: list[ev.Event] = []
        self._turning = False
        self._turn_rng = cluster.streams.of(f"turns/{machine.name}/{raft_id}")
        self._token = 0
        # The ids of the clients' writes that this process is working on.
        self.open_request_ids: list[str] = []
        self._promises: dict[int, Signal] = {}
        self.role_change = Signal(cluster.loop)
        self._sessions: dict[str, AgentStream] = {}
        self._unreachable_at: dict[int, float] = {}

    def start(self, known_members: Sequence[api.Member] = ()) -> None:
        self.epoch += 1
        self._known = known_members
        cluster, streams = self.cluster, self.cluster.streams
        opened = self._open_disk()
        if opened is None:
            return
        storage, store, hard_state = opened
        if self.was_told_nothing(storage):
            reason = "nothing was promised under its id"
            self.call_later(0.0, self.machine.on_removed_from_raft, reason)
            return
        incarnation = f"{self.name}/{self.raft_id}/{self.epoch}"
        self.core = ObservedCore(
            raft_id=self.raft_id,
            storage=storage,
            store=store,
            rng=streams.of(f"raft/{incarnation}"),
            ids=RandomIds(streams.of(f"ids/{incarnation}").getrandbits),
            nonce=streams.of(f"nonce/{incarnation}").randbytes(8),
            timing=cluster.timing,
            budget=cluster.scenario.budget,
            scale=cluster.scenario.scale,
        )
        self.core.observer = functools.partial(cluster.observer.on_applied, self)
        cluster.observer.on_start(self, hard_state)
        self._introduced.clear()
        self._set_members([*self._known, *store.members()])
        cluster.note(self.name, "manager starts", f"as {self.raft_id} at {storage.last_index()}")
        self._on_tick()

    def was_told_nothing(self, storage: MemoryStorage) -> bool:
        """Return True if the manager restarted before receiving anything from the leader."""
        return not storage.last_index() and not self._known

    def _open_disk(self) -> tuple[MemoryStorage, Store, api.HardState] | None:
        """Load the state from disk, or return None if the manager can't start from it."""
        self.disk.on_persisted = lambda number: self.submit(ev.Persisted(number))
        self.disk.on_room = lambda enough: self.submit(ev.DiskSpace(enough))
        self.disk.on_fatal = self._disk_failed
        if not self.disk.has_log:
            # Like a real node, refuse to start a manager whose log has disappeared.
            self.cluster.note(self.name, "manager does not start: its log is gone")
            return None
        try:
            return self.disk.open(self.cluster.check_mutation)
        except CorruptFileError as error:
            if not self.log_is_damaged:
                raise Violation(
                    "the log is readable after a crash", f"{self.name}: {error}"
                ) from error
            self.cluster.note(self.name, "manager does not start:", str(error))
            return None
        except (FatalDiskError, NoSpaceError) as error:
            self._disk_failed(str(error))
            return None

    def crash(self) -> None:
        """Kill the manager process without a clean shutdown."""
        if self.core is None:
            return
        self.cluster.note(self.name, "manager crashes")
        self._end_process()
        self.disk.crash()

    def stop(self, reason: str) -> None:
        """Stop the manager permanently and erase its disk. Its Raft ID is never reused."""
        self.cluster.note(self.name, "manager ends", reason)
        self._end_process()
        self.disk.wipe()

    def _end_process(self) -> None:
        self.cluster.observer.on_stop(self)
        self.core = None
        self.epoch += 1
        self._paused = self._turning = False
        self._events.clear()
        self._promises.clear()
        self.open_request_ids.clear()
        self.role_change.set()
        self.role_change = Signal(self.cluster.loop)
        for stream in list(self._sessions.values()):
            stream.manager_gone()
        self._sessions.clear()

    @property
    def running(self) -> bool:
        return self.core is not None

    @property
    def responsive(self) -> bool:
        return self.core is not None and not self._paused

    @property
    def live_core(self) -> ManagerCore:
        assert self.core is not None, "the manager is not running"
        return self.core

    @property
    def store(self) -> Store:
        return self.live_core.store

    @property
    def leads(self) -> bool:
        return self.core is not None and self.core.leading

    def pause(self) -> None:
        """Freeze the process as SIGSTOP would. Incoming messages are queued."""
        if self.core is not None:
            self.cluster.note(self.name, "manager pauses")
            self._paused = True

    def resume(self) -> None:
        """Unfreeze the manager as SIGCONT would, and handle the events that have piled up."""
        if not self._paused:
            return
        self.cluster.note(self.name, "manager resumes")
        self._paused = False
        self.submit(ev.Tick())

    def submit(self, event: ev.Event) -> None:
        """Queue an event for the next batch that the manager handles."""
        if self.core is None:
            return
        self._events.append(event)
        if self._paused or self._turning:
            return
        turn_s = self.cluster.scenario.turn_s
        if turn_s:
            self._turning = True
            self.call_later(self._turn_rng.uniform(0.0, turn_s), self._run_turn)
        else:
            self._handle_waiting()

    def _run_turn(self) -> None:
        self._turning = False
        if not self._paused:
            self._handle_waiting()

    def _handle_waiting(self) -> None:
        """Pass queued events to the manager, check the invariants, and perform its I/O."""
        core, cluster = self.live_core, self.cluster
        events, self._events = self._events, []
        loop, clock = cluster.loop, self.machine.clock
        for event in events:
            cluster.note(self.name, ">", event)
        try:
            effects = core.handle_all(events, clock.monotonic(loop.now), clock.unix_ns(loop.now))
        except Violation:
            raise
        except Exception as error:
            raise Violation("core does not fail", f"{self.name}: {error!r}") from error
        cluster.observer.on_turn(self, events, effects)
        for effect in effects:
            cluster.note(self.name, "  <", effect)
            self._perform_effect(effect)

    def _on_tick(self) -> None:
        epoch = self.epoch
        if not self._paused:
            self.submit(ev.Tick())
        if epoch == self.epoch:
            tick_s = TICK_S + self.cluster.scenario.tick_late_s
            self.call_later(tick_s / self.machine.clock.rate, self._on_tick)

    def _perform_effect(self, effect: fx.Effect) -> None:
        match effect:
            case fx.Persist():
                self.disk.persist(effect)
            case fx.Send(messages):
                self._send_messages(messages)
            case fx.Answer(token) | fx.ReadReady(token) | fx.JoinAnswer(token):
                promise = self._promises.pop(token, None)
                if promise is not None:
                    promise.set(effect)
            case fx.SessionSend(session_id):
                self._session_send(session_id, effect.full_message())
                if effect.is_large:
                    self.call_later(_LARGE_MESSAGE_S, self.submit, ev.LargeMessageSent(session_id))
            case fx.SessionClose(session_id, reason):
                stream = self._sessions.pop(session_id, None)
                if stream is not None:
                    stream.close_from_manager(reason)
            case fx.Relay(raft_id, batch):
                self._to_peer(raft_id, lambda host: host.submit(ev.Relayed(batch)))
            case fx.RoleChanged():
                self.role_change.set()
                self.role_change = Signal(self.cluster.loop)
            case fx.MembersChanged(members):
                self._set_members(members)
            case fx.SendSnapshot(message):
                self._send_snapshot(message)
            case fx.SaveSnapshot():
                self._save_snapshot(effect)
            case fx.CompactLog(index):
                self.disk.compact(index)
            case fx.MeasureLoad():
                answer = self.cluster.loads.measure_tasks(effect, self.store)
                self.call_later(0.01, self.submit, answer)
            case fx.VisitSites(visit):
                self.call_later(0.05, self.submit, visit_sites(self.cluster, visit, self.store))
            case fx.Yield():
                self.call_later(0.0001, self.submit, ev.Resume())
            case fx.Stop(reason):
                self.call_later(0.0, self.machine.on_removed_from_raft, reason)
            case _:
                pass

    def _disk_failed(self, reason: str) -> None:
        """Crash after a fatal disk error and schedule a restart, as systemd would."""
        self.cluster.note(self.name, "disk fails:", reason)
        self.crash()
        self.call_later(_SUPERVISOR_S, self._start_again)

    def _start_again(self) -> None:
        if self.machine.manager is self:
            self.machine.start_manager()

    def _set_members(self, members: Sequence[api.Member]) -> None:
        """Update the Raft peers' addresses, keeping any learned from incoming connections."""
        known = {m.raft_id for m in members}
        self._introduced = {i: name for i, name in self._introduced.items() if i not in known}
        self._known_ids = known
        self.peers = {
            m.raft_id: m.address.partition(":")[0]
            for m in members
            if not m.removed and m.raft_id != self.raft_id
        } | self._introduced

    def _add_peer(self, sender: ManagerHost) -> None:
        """Remember the address of an unknown sender so that replies can reach it."""
        if sender.raft_id not in self._known_ids:
            self._introduced[sender.raft_id] = self.peers[sender.raft_id] = sender.name

    def _send_messages(self, messages: Sequence[api.Message]) -> None:
        by_peer: dict[int, list[api.Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        for raft_id, batch in by_peer.items():
            self._to_peer(raft_id, lambda host, b=batch: host.raft_received(self, b))

    def raft_received(self, sender: ManagerHost, batch: list[api.Message]) -> None:
        """Accept Raft messages from a peer, or reject them if the peer has been removed."""
        if self.core is None:
            return
        refused = admission.peer_rejection(
            self.core.store, sender.raft_id, sender.name, sender.incarnation
        )
        if refused:
            epoch = sender.epoch
            self.cluster.network.send_datagram(
                self.name, sender.name, lambda: sender.on_rejected(epoch, refused)
            )
            return
        self._add_peer(sender)
        if batch:
            self.submit(ev.Received(batch))

    @property
    def incarnation(self) -> int:
        """A counter that increases with each `init --force-new-cluster`, or 0 if unknown."""
        return self.core.store.incarnation if self.core is not None else 0

    def introduce_itself(self) -> None:
        """Contact every peer with an empty message, as a real manager does when it reconnects."""
        for raft_id in list(self.peers):
            self._to_peer(raft_id, lambda host: host.raft_received(self, []))

    def on_rejected(self, epoch: int, reason: str) -> None:
        """Leave the Raft group after being rejected by a peer.

        Ignore the rejection if this manager is paused or has restarted in the meantime.
        """
        if epoch == self.epoch and self.machine.manager is self and not self._paused:
            self.machine.on_removed_from_raft(f"refused: {reason}")

    def _to_peer(self, raft_id: int, arrive: Callable[[ManagerHost], None]) -> None:
        """Deliver a message to whichever manager is running at the peer's address."""
        name = self.peers.get(raft_id)
        if name is None:
            return
        target = self.cluster.machine_of(name)
        if target.manager is None or not target.manager.running:
            self._note_unreachable(raft_id)
            return

        def deliver() -> None:
            if target.manager is not None and target.manager.running:
                arrive(target.manager)

        self.cluster.network.send_datagram(self.name, name, deliver)

    def _note_unreachable(self, raft_id: int) -> None:
        now = self.cluster.loop.now
        if now - self._unreachable_at.get(raft_id, -1.0) >= _UNREACHABLE_S:
            self._unreachable_at[raft_id] = now
            self.call_later(0.002, self.submit, ev.PeerUnreachable(raft_id))

    def _save_snapshot(self, effect: fx.SaveSnapshot) -> None:
        def saved(ok: bool) -> None:
            failed = ev.SnapshotFailed("no space")
            self.submit(ev.SnapshotSaved(effect.index) if ok else failed)

        pieces = list(effect.image.serialised())
        self.disk.save_snapshot(effect.index, effect.term, effect.conf_state, pieces, saved)

    def _send_snapshot(self, message: api.Message) -> None:
        """Send a snapshot to a peer, and report success or failure with a SnapshotSent event."""
        name = self.peers.get(message.to)
        chunks = self.disk.read_snapshot(message.snapshot.index)
        if name is None or chunks is None:
            self.call_later(0.001, self.submit, ev.SnapshotSent(message.to, False))
            return
        outcome = Signal(self.cluster.loop)
        epoch, target = self.epoch, self.cluster.machine_of(name)
        sending_s = self.cluster.scenario.snapshot_piece_s * len(chunks)
        checksum = functools.reduce(lambda sum_, chunk: zlib.crc32(chunk, sum_), chunks, 0)

        def arrive() -> None:
            if target.manager is not None and target.manager.responsive:
                target.manager.receive_snapshot(message, chunks, checksum, lambda: answer(True))
            else:
                answer(False)

        def answer(ok: bool) -> None:
            self.cluster.network.send_datagram(name, self.name, lambda: outcome.set(ok))

        def sent(ok: bool) -> None:
            if epoch == self.epoch:
                self.submit(ev.SnapshotSent(message.to, ok))

        self.cluster.loop.after(
            sending_s, self.cluster.network.send_datagram, self.name, name, arrive
        )
        self.cluster.loop.after(_SNAPSHOT_TIMEOUT_S, outcome.set, False)
        outcome.when_set(lambda: sent(bool(outcome.value)))

    def receive_snapshot(
        self,
        message: api.Message,
        chunks: Sequence[bytes],
        checksum: int | None,
        done: Callable[[], None],
    ) -> None:
        """Save a snapshot from the leader to disk, then let the manager install it."""

        def durable(store: Store) -> None:
            self.submit(ev.SnapshotReceived(deepcopy(message), store))
            done()

        self.disk.receive_snapshot(message.snapshot, chunks, checksum, durable)

    def open_session(self, stream: AgentStream, session_id: str, node_id: str) -> None:
        self._sessions[session_id] = stream
        self.submit(ev.SessionOpened(session_id, node_id))

    def session_message(self, session_id: str, message: api.AgentMessage) -> None:
        if session_id in self._sessions:
            self.submit(ev.SessionMessage(session_id, message))

    def session_closed(self, session_id: str) -> None:
        if self._sessions.pop(session_id, None) is not None:
            self.submit(ev.SessionClosed(session_id))

    def _session_send(self, session_id: str, message: api.ManagerMessage) -> None:
        if message.acknowledged.updates:
            self.cluster.observer.on_acknowledged(self.name, message.acknowledged.updates)
        stream = self._sessions.get(session_id)
        if stream is not None:
            stream.to_agent(message)

    def submit_request(self, make_event: Callable[[int], ev.Event]) -> Signal:
        """Submit a request to the manager, and return a Signal that receives the reply."""
        self._token += 1
        promise = self._promises[self._token] = Signal(self.cluster.loop)
        self.submit(make_event(self._token))
        return promise

    def run(self, process: Process) -> Running:
        """Start a simulated process that is cancelled when this manager stops."""
        epoch = self.epoch
        return spawn(self.cluster.loop, process, lambda: epoch == self.epoch)

    def now_ns(self) -> int:
        return self.machine.clock.unix_ns(self.cluster.loop.now)
