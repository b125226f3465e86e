"""Runs the real AgentCore against a simulated database, container runtime and network."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from simulator.violation import Violation
from simulator.world.agent_checks import (
    check_all_stopped,
    check_allowed,
    check_given,
    check_held,
    check_message,
    check_not_complete,
    check_row,
    check_stop,
)
from simulator.world.ca import can_verify
from simulator.world.containers import Containers
from simulator.world.loop import Restartable
from simulator.world.pools import Pool
from simulator.world.snapshots import SnapshotKeeper
from simulator.world.volume_steps import StepRunner
from swarm import api
from swarm.model.networks.networks import ip_of
from swarm.model.services.containers import is_container, is_one_off
from swarm.model.services.tasks import is_terminal
from swarm.worker.core import effects, events
from swarm.worker.core.network.routes import RouteRows
from swarm.worker.core.state_machine import POSITION, AgentConfig, AgentCore
from swarm.worker.runtime.driver import TaskRun

if TYPE_CHECKING:
    from simulator.world.cluster import Cluster
    from simulator.world.machine import Machine
    from simulator.world.manager_host import ManagerHost

# The probability that another process takes a task's port while the agent restarts.
PORT_TAKEN = 0.3
_MEASURE_PERIOD_S = 1.0
_PLENTY = events.Supply(free=50 << 30, total=100 << 30)


class AgentStream:
    """A simulated session stream between one agent process and one manager process."""

    def __init__(
        self, agent: AgentHost, session: int, manager: ManagerHost, session_id: str
    ) -> None:
        self._agent = agent
        self._agent_epoch = agent.epoch
        self._session = session
        self.manager = manager
        self._manager_epoch = manager.epoch
        self._session_id = session_id
        self._loop = agent.cluster.loop
        self._network = agent.cluster.network
        self.broken = False

    def open(self) -> None:
        self._from_agent(
            lambda: self.manager.open_session(self, self._session_id, self._agent.name)
        )

    def to_manager(self, message: api.AgentMessage) -> None:
        self._from_agent(lambda: self.manager.session_message(self._session_id, message))

    def to_agent(self, message: api.ManagerMessage) -> None:
        self._from_manager(lambda: self._tell_agent(events.Received(self._session, message)))

    def close_from_manager(self, reason: str) -> None:
        """Close the stream after the messages already sent have been delivered."""
        self._from_manager(lambda: self._tell_agent(events.SessionClosed(self._session, reason)))
        self.broken = True

    def agent_gone(self) -> None:
        """Close the stream because the agent disconnected or exited."""
        if self.broken:
            return
        self.broken = True
        self._loop.after(0.002, self._close_at_manager)

    def manager_gone(self) -> None:
        """Close the stream because the manager exited.

        The agent may take seconds to notice, as it would if the whole machine had died.
        """
        if self.broken:
            return
        self.broken = True
        self._close_at_agent(self._agent.cluster.network_rng.choice((0.002, 0.1, 4.0)))

    def _from_agent(self, arrive: Callable[[], None]) -> None:
        if self.broken:
            return

        def deliver() -> None:
            if self.manager.epoch == self._manager_epoch:
                arrive()
            elif not self.broken:
                self.broken = True
                self._close_at_agent(0.002)

        link = (self._agent.name, self.manager.name)
        if self._agent.is_cut_from_managers or not self._network.send_segment(*link, deliver):
            self._break_stream()

    def _from_manager(self, arrive: Callable[[], None]) -> None:
        if self.broken:
            return
        if not self._network.send_segment(self.manager.name, self._agent.name, arrive):
            self._break_stream()

    def _break_stream(self) -> None:
        """Break the stream after packet loss. Each side notices after its own random delay."""
        self.broken = True
        rng = self._agent.cluster.network_rng
        self._loop.after(rng.uniform(0.1, 6.0), self._close_at_manager)
        self._close_at_agent(rng.uniform(0.1, 6.0))

    def _close_at_manager(self) -> None:
        if self.manager.epoch == self._manager_epoch:
            self.manager.session_closed(self._session_id)

    def _close_at_agent(self, delay: float) -> None:
        self._loop.after(
            delay, self._tell_agent, events.SessionClosed(self._session, "the connection broke")
        )

    def _tell_agent(self, event: events.Event) -> None:
        self._agent.call_in_epoch(self._agent_epoch, self._agent.submit, event)


class AgentHost(Restartable):
    """The agent of one machine. Its database survives restarts of the agent process."""

    def __init__(self, cluster: Cluster, machine: Machine, containers: Containers) -> None:
        super().__init__(cluster.loop)
        self.cluster = cluster
        self.machine = machine
        self.name = machine.name
        self.containers = containers
        self.rows: dict[tuple[str, str], bytes] = {}
        self.core: AgentCore | None = None
        # The routes that the proxy and the DNS server have, and the proxy's ports by task ID.
        self.routes = RouteRows()
        self.listening: dict[str, list[api.PortEndpoint]] = {}
        self.is_shutting_down = self.has_shut_down = False
        # True once this process has announced a restart, and may exit.
        self.may_exit = False
        self._boots = 0
        # The tasks that exited with code 0 only because a shutdown sent them their stop signal.
        self._interrupted_ids: set[str] = set()
        self.is_disk_full = False
        # A firewall blocks the agent's sessions, but not its traffic with other agents.
        self.is_cut_from_managers = False
        # The space on the disk while it is too full to create a container, and otherwise None.
        self.free_bytes: int | None = None
        # The probability that a call to the container runtime fails and has no effect.
        self.runtime_error_rate = 0.0
        self._streams: dict[int, AgentStream] = {}
        self._wake_at: float | None = None
        # The version of the most recent task assignments that this process or the database has.
        self._position = (0, 0)
        # The `--allow` setting that the agent last received, such as "privileged".
        self._allowed: Sequence[str] = ()
        self._paused = False
        self._backlog: deque[events.Event] = deque()
        self._is_delivering = False
        # Maps each stopping task's ID to the monotonic time at which its ports were closed.
        self._closed_at: dict[str, float] = {}
        self._addressed_ids: set[str] = set()  # These tasks had addresses after the last event.
        self._resumed_at = float("-inf")
        self._ports_rng = cluster.streams.of(f"ports/{machine.name}")
        self._rng = cluster.streams.of(f"agent/{machine.name}")
        self.steps = StepRunner(self)
        self.pool = Pool(self)
        self.snapshots = SnapshotKeeper(self)

    def start(self, description: api.NodeDescription) -> None:
        self.epoch += 1
        self.may_exit = False
        rng = self.cluster.streams.of(f"agent/{self.name}/{self.epoch}")
        self.core = AgentCore(self.name, rng, AgentConfig(scale=self.cluster.scenario.scale))
        saved = api.Assignments.FromString(self.rows.get((POSITION, ""), b""))
        self._position = (saved.incarnation, saved.store_version)
        self.cluster.note(self.name, "agent starts")
        self.submit(
            events.Loaded(
                rows=[events.Row(*place, value) for place, value in self.rows.items()],
                managers=self.machine.known_managers,
                certificate_role=self.machine.role,
                description=description,
                address=self.name,
                boot=str(self._boots),
                generations=self.containers.store.list_generations(),
                copied_datasets=[
                    one.dataset for one in self.containers.store.copies.values() if one.dataset
                ],
            )
        )
        self.pool = Pool(self)
        self.pool.report_copies()
        self.snapshots = SnapshotKeeper(self)
        self.snapshots.start()
        if self.containers.store.full_volume_by_generation_id:
            self.steps.report_full_volumes()
        if self.is_shutting_down:
            self.submit(events.ShutDown())
        if self.machine.router.machine_ports:
            self.call_later(0.01, self.machine.router.report_ports)
        self._measure_machine()

    def _measure_machine(self) -> None:
        space = _PLENTY if self.free_bytes is None else _PLENTY._replace(free=self.free_bytes)
        if not self._paused:
            self.submit(events.MachineMeasured([events.DiskUse("/", space, _PLENTY)], _PLENTY))
        self.call_later(_MEASURE_PERIOD_S, self._measure_machine)

    def shut_down(self) -> None:
        self.is_shutting_down = True
        self.submit(events.ShutDown())

    def cut_power(self) -> None:
        self.crash()
        self._boots += 1
        self.is_shutting_down = self.has_shut_down = False

    def crash(self) -> None:
        """Kill the agent process, leaving its containers running."""
        if self.core is None:
            return
        self.cluster.note(self.name, "agent crashes")
        self.epoch += 1
        self.core = None
        self._paused = False
        self._backlog.clear()
        self._wake_at = None
        self.routes = RouteRows()
        self.listening.clear()
        self._closed_at.clear()
        self._addressed_ids.clear()
        self.containers.agent_gone()
        self.steps.running.clear()
        for stream in self._streams.values():
            stream.agent_gone()
        self._streams.clear()

    @property
    def awake_core(self) -> AgentCore | None:
        """The state machine, or None if the agent is dead or paused."""
        return None if self._paused else self.core

    @property
    def connected(self) -> bool:
        """Whether the agent has a working session with a manager."""
        whole = any(not stream.broken for stream in self._streams.values())
        return whole and self.core is not None and self.core.connected

    @property
    def task_ids(self) -> list[str]:
        """The IDs of the tasks assigned to this agent."""
        return list(self.core.tasks) if self.core is not None else []

    def forge_message(self, message: api.AgentMessage) -> None:
        """Send a message in the agent's name, as an attacker on its machine could."""
        for stream in list(self._streams.values()):
            stream.to_manager(message)

    @property
    def served_by(self) -> ManagerHost | None:
        """The connected manager, or None if there is no session or either side is paused."""
        if self._paused or not self.connected:
            return None
        managers = [s.manager for s in self._streams.values() if not s.broken]
        return managers[0] if managers[0].responsive else None

    def pause(self) -> None:
        if self.core is not None:
            self.cluster.note(self.name, "agent pauses")
            self._paused = True

    def resume(self) -> None:
        if not self._paused:
            return
        self.cluster.note(self.name, "agent resumes")
        self._paused = False
        self._resumed_at = self.machine.clock.monotonic(self.cluster.loop.now)
        self.submit(events.Wake())

    def submit(self, event: events.Event) -> None:
        """As in the real agent, an event waits until all effects of the one before are done."""
        self._backlog.append(event)
        if self._is_delivering:
            return
        self._is_delivering = True
        try:
            while self._backlog and not self._paused:
                self._deliver(self._backlog.popleft())
        finally:
            self._is_delivering = False

    def _deliver(self, event: events.Event) -> None:
        core = self.core
        if core is None:
            return
        loop, clock = self.cluster.loop, self.machine.clock
        self.cluster.note(self.name, "agent >", event)
        if isinstance(event, events.Loaded | events.Described):
            self._allowed = event.description.engine.allowed
        elif isinstance(event, events.Received):
            check_message(self.name, event.message)
        try:
            requested = core.handle(event, clock.monotonic(loop.now), clock.unix_ns(loop.now))
        except Violation:
            raise
        except Exception as error:
            raise Violation("core does not fail", f"agent {self.name}: {error!r}") from error
        check_held(self.name, core)
        check_given(self.name, core, self.cluster.is_service_removed)
        self._note_leaving_tasks(core, requested)
        for effect in requested:
            self.cluster.note(self.name, "  agent <", effect)
            self._perform_effect(effect)
        position = core.position if any(core.position) else self._position
        if position < self._position:
            raise Violation(
                "an agent never takes older assignments",
                f"{self.name} goes from (incarnation, revision) {self._position} to {position}",
            )
        self._position = position
        self._set_wakeup()

    def _set_wakeup(self) -> None:
        assert self.core is not None, "it has just handled an event"
        at = self.core.next_wakeup()
        if at is None:
            return
        loop = self.cluster.loop
        # Wake up a microsecond late, because converting between clocks introduces rounding errors.
        true = max(loop.now, self.machine.clock.true_time(at)) + 1e-6
        if self._wake_at is None or true < self._wake_at or self._wake_at <= loop.now:
            self._wake_at = true
            loop.at(true, self._on_wakeup, self.epoch, true)

    def _on_wakeup(self, epoch: int, at: float) -> None:
        if epoch == self.epoch and at == self._wake_at:
            self._wake_at = None
            self.submit(events.Wake())

    def _submit_after(self, delay: float, event: events.Event) -> None:
        self.call_later(delay, self.submit, event)

    def _submit_soon(self, event: events.Event) -> None:
        self._submit_after(0.001, event)

    def _perform_effect(self, effect: effects.Effect) -> None:
        containers = self.containers
        is_failing = self.runtime_error_rate and self._rng.random() < self.runtime_error_rate
        if is_failing and (failure := self._fail_call(effect)):
            self._submit_after(self._rng.uniform(0.001, 0.1), failure)
            return
        match effect:
            case effects.Save():
                self.call_later(self._rng.uniform(0.001, 0.01), self._save_rows, effect)
            case effects.Connect(session, address):
                self._open_stream(session, address)
            case effects.Send(session, message):
                check_not_complete(message.statuses, self._interrupted_ids)
                stream = self._streams.get(session)
                if stream is not None:
                    stream.to_manager(message)
            case effects.Disconnect(session):
                stream = self._streams.pop(session, None)
                if stream is not None:
                    stream.agent_gone()
            case effects.ListRuntime():
                self.call_later(
                    self._rng.uniform(0.001, 0.1),
                    lambda: self.submit(events.RuntimeListed(containers.list_containers())),
                )
            case effects.Prepare(run) if self.free_bytes is not None:
                failed = events.PrepareFailed(run.task_id, "no space left", node_at_fault=True)
                self._submit_after(self._rng.uniform(0.01, 0.3), failed)
            case effects.Prepare(run) if not self._fetch_image(run):
                failed = events.PrepareFailed(run.task_id, "the login has expired", True)
                self._submit_soon(failed)
            case effects.KeepImages(duties):
                self.machine.images.keep(duties)
            case effects.Prepare(run):
                check_allowed(self.name, run, self._allowed)
                self._submit_after(*containers.prepare(run))
            case effects.CopyFiles(run, volume):
                containers.copy_files(run, [volume])
            case effects.FindOutsideWriters(task_id, names):
                writers = containers.find_outside_writers(names)
                self._submit_soon(events.OutsideWritersFound(task_id, writers))
            case effects.Start(task_id):
                if (container := containers.by_task.get(task_id)) and container.started is None:
                    check_allowed(self.name, container.run, self._allowed)
                now_ns = self.machine.clock.unix_ns(self.cluster.loop.now)
                self._submit_after(*containers.start(task_id, now_ns))
            case effects.Wait(task_id):
                containers.wait(task_id, self._submit_soon)
            case effects.WatchHealth(task_id, extra_checks):
                if extra_checks:
                    containers.check_not_initializing(task_id)
                self._submit_after(*containers.watch_health(task_id, self._submit_soon))
            case effects.CheckPorts():
                self._submit_after(0.001, containers.check_ports(effect))
            case effects.Stop(task_id, grace_s, signal):
                assert self.core is not None, "it asks for this"
                check_stop(self.core.tasks[task_id], grace_s, signal)
                self._check_grace(task_id, grace_s)
                delay = containers.stop_takes_s(grace_s)
                self.cluster.loop.after(delay, self._finish_stop, self.epoch, task_id)
            case effects.Remove(task_id):
                self._check_removal(task_id)
                containers.remove(task_id)
                self._submit_after(self._rng.uniform(0.001, 0.1), events.Removed(task_id))
            case effects.ListVolumes():
                found = list(containers.store.outside)
                self._submit_after(self._rng.uniform(0.001, 0.1), events.VolumesListed(found))
            case effects.OpenPorts(task_id, ports):
                endpoints = [
                    api.PortEndpoint(
                        target_port=p.port.target, host=self.name, port=self._pick_port(p)
                    )
                    for p in ports
                ]
                self.listening[task_id] = endpoints
                self._submit_after(0.001, events.PortsOpened(task_id, endpoints))
            case effects.UpdateRoutes(changes):
                self.routes.apply_changes(changes)
            case effects.ClosePorts(task_id, drain_s, _):
                self.listening.pop(task_id, None)
                self._closed_at[task_id] = self.machine.clock.monotonic(self.cluster.loop.now)
                busy_s = self._rng.uniform(0.0, min(drain_s, 0.5))
                self._submit_after(busy_s, events.PortsDrained(task_id))
            case effects.AllStopped():
                check_all_stopped(self.name, containers.running_ids())
                self.has_shut_down = True
            case effects.RestartAnnounced():
                self.may_exit = True
            case effects.RoleChanged(role):
                self.machine.role_changed(role)
            case effects.RootsChanged():
                self.machine.roots_changed()
            case effects.ReservePorts():
                self.call_later(0.01, self.machine.router.report_ports)
            case effects.ResumeBuild():
                self.machine.router.resume_build(effect)
            case _ if isinstance(effect, effects.DataEffect):
                self.steps.perform_effect(effect)
            case _ if isinstance(effect, effects.RouterEffect):
                self.machine.router.perform_effect(effect)
            case _:
                pass

    def _fetch_image(self, run: TaskRun) -> bool:
        """Return False if the task can't get its image. We promise none to one-off containers."""
        assert self.core is not None, "it asks for this"
        spec = self.core.tasks[run.task_id].spec or api.ServiceSpec()
        return self.machine.images.fetch(spec.task.container.image) or is_one_off(spec)

    def _fail_call(self, effect: effects.Effect) -> events.Event | None:
        """Fail a runtime call and return the event that says so. Return None for other effects."""
        error = "the runtime doesn't answer"
        match effect:
            case effects.ListRuntime():
                return events.RuntimeListFailed(error)
            case effects.ListVolumes():
                return events.VolumesListFailed(error)
            case effects.ListGenerations():
                return events.GenerationsListFailed(error)
            case effects.FindOutsideWriters(task_id):
                return events.OutsideWritersFound(task_id, {}, error)
            case effects.Start(task_id):
                return events.StartFailed(task_id, error)
            case effects.Wait(task_id):
                return events.WaitFailed(task_id, error)
            case effects.WatchHealth(task_id):
                return events.HealthFailed(task_id, error)
            case effects.Stop(task_id):
                # The grace period starts with the first attempt, which may have sent the signal.
                now = self.machine.clock.monotonic(self.cluster.loop.now)
                self._closed_at.setdefault(task_id, now)
                return events.StopFailed(task_id, error)
            case effects.Remove(task_id):
                return events.RemoveFailed(task_id, error)
            case effects.OpenPorts(task_id):
                return events.PortsFailed(task_id, error)
            case _:
                return None

    def _pick_port(self, port: effects.TaskPort) -> int:
        """Choose a listening port, reusing the task's previous port if it is still free."""
        is_free = self._ports_rng.random() >= PORT_TAKEN
        return (
            port.host_port
            or (port.preferred if is_free else 0)
            or self._ports_rng.randrange(40_000, 60_000)
        )

    def _note_leaving_tasks(self, core: AgentCore, requested: Sequence[effects.Effect]) -> None:
        """Record when traffic to each stopping task ends and its grace period begins."""
        known, now = core.network.plan.topology, self.machine.clock.monotonic(self.cluster.loop.now)
        for task_id, task in known.tasks.items():
            if not known.leaving_addresses.isdisjoint(map(ip_of, task.addresses)):
                self._closed_at.setdefault(task_id, now)
        # A task's traffic also ends when it loses its addresses, as an orphan does.
        addressed_ids = {task_id for task_id, task in known.tasks.items() if task.addresses}
        for task_id in self._addressed_ids - addressed_ids:
            self._closed_at.setdefault(task_id, now)
        self._addressed_ids = addressed_ids
        for effect in requested:
            if isinstance(effect, effects.WaitUntilQuiet):
                self._closed_at.setdefault(effect.task_id, now)

    def _check_grace(self, task_id: str, grace_s: float) -> None:
        assert self.core is not None, "it asks for this"
        spec, task = self.core.tasks[task_id].spec, self.core.tasks[task_id].task
        if spec is None:
            return
        now = self.machine.clock.monotonic(self.cluster.loop.now)
        period_s = spec.task.container.stop_grace_period_ns / 1e9
        if task.stop.HasField("grace_ns"):
            period_s = min(period_s, task.stop.grace_ns / 1e9)
        if now - self._resumed_at < period_s:
            return  # Skip the check, because a recent pause may have thrown off the agent's timing.
        whole_s = now - self._closed_at.get(task_id, now) + grace_s
        if whole_s < period_s - 0.01:
            raise Violation(
                "a task has its whole grace period",
                f"{self.name} would kill task {task_id} after {whole_s:.2f} s",
            )

    def _check_removal(self, task_id: str) -> None:
        assert self.core is not None, "it asks for this"
        task = self.core.tasks[task_id]
        if task.withdrawn or task.spec is None:
            return
        if is_container(task.spec) or not is_terminal(task.task):
            raise Violation(
                "a cleanup removes only tasks that can't run again",
                f"{self.name} removes the container of task {task_id}",
            )

    def _save_rows(self, save: effects.Save) -> None:
        if self.is_disk_full:
            self.submit(events.SaveFailed("no space left on device"))
            return
        for kind, key, value in save.puts:
            check_row(self.name, kind, value)
            self.rows[kind, key] = value
        for place in save.deletes:
            self.rows.pop(place, None)
        self.submit(events.Saved())

    def _finish_stop(self, epoch: int, task_id: str) -> None:
        """Make a container exit after its stop signal, even if the agent has since crashed."""
        containers = self.containers
        task = self.core.tasks.get(task_id) if self.core and self.is_shutting_down else None
        if task and containers.is_running(task_id) and not task.task.HasField("stop"):
            self._interrupted_ids.add(task_id)
        containers.end_container(task_id, 0 if task_id in self._interrupted_ids else 143)
        self.call_in_epoch(epoch, self.submit, events.Stopped(task_id))

    def _open_stream(self, session: int, address: str) -> None:
        cluster = self.cluster
        machine = cluster.machines.get(address.partition(":")[0])
        if machine is not None and cluster.network.is_cut(self.name, machine.name):
            return  # The connection attempt hangs during a partition.
        manager = machine.manager if machine is not None else None
        if manager is None or not manager.running:
            self._submit_after(0.003, events.SessionClosed(session, "connection refused"))
            return
        if not can_verify(self.machine.roots, manager.machine.roots[0]):
            self._submit_after(0.003, events.SessionClosed(session, "the handshake failed"))
            return
        store = manager.store
        if store.cluster() is not None and store.node(self.name) is None:
            self._submit_after(
                0.003, events.SessionClosed(session, "this node was removed", refused=True)
            )
            return
        session_id = f"s{cluster.new_number()}"
        stream = self._streams[session] = AgentStream(self, session, manager, session_id)
        stream.open()
