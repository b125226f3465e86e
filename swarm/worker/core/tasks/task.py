"""The state machine of one task, from its assignment to the removal of its container.

The machine is level-triggered. An event updates the known state, then `_advance` returns the next
step as an effect or as a request to the agent (`AgentRequest`). It guarantees four things:

- PREPARING and STARTING are saved before the action begins, so a restarted agent knows what may
  have happened.
- A task is started at most once.
- The observed state never moves backwards.
- A container is neither created nor started with host access that the node doesn't allow, or on a
  generation that isn't active.

A task is drained before it is stopped (draining.py). Requests in flight get up to half of the grace
period, and the container gets the rest after the stop signal. A stop therefore takes at most the
grace period plus `announce_s`. A user's `docker stop` or `kill` is obeyed without a drain.
In a large cluster, a start or stop first waits until the other nodes have learnt of it.

Source of the states and messages: swarmkit agent/exec/controller.go (Do).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum

from swarm import api
from swarm.model.limits import GRACE_NS_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.networks import HOST, addresses_of, predefined_network_of
from swarm.model.services import defaults
from swarm.model.services.containers import is_container, is_one_off
from swarm.model.services.tasks import is_desired_running
from swarm.worker.core import effects, events
from swarm.worker.core.data.outside_writers import exclusive_data, why_waiting
from swarm.worker.core.data.volumes import UsableData
from swarm.worker.core.network.facts import strip_prefix
from swarm.worker.core.retries import Retries
from swarm.worker.core.tasks import task_messages
from swarm.worker.core.tasks.draining import BackendState
from swarm.worker.core.tasks.port_watch import PortWatch
from swarm.worker.core.tasks.readiness import PortWait
from swarm.worker.core.tasks.run import (
    NodeFacts,
    protocol_number,
    published_ports,
    task_run,
    why_forbidden,
)
from swarm.worker.core.tasks.secrets_configs import Dependencies
from swarm.worker.core.tasks.status import Failure, failure_of, image_command, next_status
from swarm.worker.runtime.driver import (
    ContainerState,
    Exit,
    Found,
    HealthStatus,
    RuntimeRefused,
    Started,
    TaskNetwork,
    TaskRun,
)


@dataclass(frozen=True, slots=True)
class TaskTimes:
    """Timing settings for draining a task and retrying failed operations.

    `announce_s` is how long a stopping task still accepts connections.
    """

    announce_s: float = 0.2
    drain_max_s: float = 5.0
    retry_min_s: float = 1.0
    retry_max_s: float = 30.0


class Phase(Enum):
    """The lifecycle phase of a task's container, as far as the agent knows it."""

    UNKNOWN = "unknown"  # The agent hasn't yet checked whether the task has a container.
    NEW = "new"
    PREPARE_QUEUED = "prepare queued"
    PREPARE_SAVING = "prepare saving"
    PREPARING = "preparing"
    CREATED = "created"
    START_QUEUED = "start queued"
    START_CHECKING = "start checking"  # The runtime looks for other writers of the task's data.
    START_SAVING = "start saving"
    STARTING = "starting"
    UP = "up"
    ENDED = "ended"  # The container exited or never started. It is kept for its logs.
    REMOVE_QUEUED = "remove queued"
    REMOVING = "removing"
    GONE = "gone"


_OVER = (Phase.ENDED, Phase.REMOVE_QUEUED, Phase.REMOVING, Phase.GONE)
_STARTED = (Phase.STARTING, Phase.UP, *_OVER)
_HEALTHY = (HealthStatus.NONE, HealthStatus.HEALTHY)
_LIMIT_BY_PHASE: dict[Phase, task_messages.LimitName] = {
    Phase.PREPARE_QUEUED: "prepare",
    Phase.PREPARE_SAVING: "prepare",
    Phase.PREPARING: "prepare",
    Phase.START_QUEUED: "start",
    Phase.START_CHECKING: "start",
    Phase.START_SAVING: "start",
    Phase.STARTING: "start",
    Phase.REMOVE_QUEUED: "remove",
    Phase.REMOVING: "remove",
}


ADOPTION_ATTEMPTS = 5


class TaskStateMachine:
    """The lifecycle of one task on this node.

    `spec` is None for an orphaned container, which can only be removed.
    """

    def __init__(
        self,
        task: api.Task,
        spec: api.ServiceSpec | None,
        node: NodeFacts,
        times: TaskTimes,
        dependencies: Dependencies,
        data: UsableData | None = None,
    ) -> None:
        self.task = api.Task()
        self.task.CopyFrom(task)
        self.spec = spec
        self.phase = Phase.UNKNOWN
        self.withdrawn = spec is None
        # True if the task has ended and its container is gone, so it holds no image.
        self.is_discarded = False
        # True once a manager has sent the task's secrets and registry login, which a restart loses.
        self.served = False
        # The task neither starts nor drains before this time, when its route has reached all nodes.
        self.routed_at: float | None = None
        self._dependencies = dependencies
        self._data = data or UsableData()
        self.node = node
        self._times = times
        self._out: list[effects.Effect | task_messages.AgentRequest] = []
        self._backend = BackendState(task.id, times.announce_s)
        # The task's network interfaces, or None until the node's router can carry their traffic.
        self._networks: tuple[TaskNetwork, ...] | None = None if node.has_router else ()
        # The interfaces that `network connect` asks for, and those that the container is known to
        # have. After the agent's restart, the latter are unknown.
        self._connections: tuple[TaskNetwork, ...] = ()
        self._linked = None if task.status.container.connected_network_ids else self._connections
        self._is_linking = False
        self._started: Started | None = None
        self._health: HealthStatus | None = None
        self._port_wait = PortWait(self.task, spec)
        self._port_watch = PortWatch(spec)
        # The failure to report if the agent itself decides to stop the task.
        self._fault: Failure | None = None
        # Says how the task's machine has ended it. Its exit code then means nothing.
        self.interruption = ""
        self._stop_began: float | None = None
        self._waits = False
        self._watches_health = False
        # True if the container was already running when the agent started.
        self._runs_already = False
        self._cancelled = False
        self._stop_sent = False
        self._request_sent = False  # True if the runtime was given the current `task.stop`.
        self._touched = False  # True if the runtime may have a container for this task.
        self._was_started = False  # True if the container may have run and written logs.
        self._retries = Retries(times.retry_min_s, times.retry_max_s)

    @property
    def id(self) -> str:
        return self.task.id

    @property
    def status(self) -> api.TaskStatus:
        return self.task.status

    @property
    def running(self) -> Started | None:
        """The runtime's report about the container's start, or None unless the container runs."""
        return self._started if self.phase is Phase.UP else None

    @property
    def is_stopping(self) -> bool:
        """True if the task is ending, but its container may still run."""
        return self._is_ending and self.phase in (Phase.STARTING, Phase.UP)

    @property
    def may_run(self) -> bool:
        """True if the task's container may be running, or may still start."""
        return self.phase not in _OVER

    @property
    def needs_machine(self) -> bool:
        """True if the task has processes, or has mounts and links that a reboot would take away."""
        return self.is_stopping or (self.may_run and self.status.state >= api.TASK_STATE_PREPARING)

    @property
    def can_be_attached(self) -> bool:
        """True if the task has started or never will, so attach requests can be answered."""
        return self._touched and self.phase in (Phase.UP, *_OVER)

    @property
    def has_output(self) -> bool:
        """True if the container has been started and so may have logs."""
        has_run = self._was_started and (self._runs_already or self.can_be_attached)
        return has_run and not self.is_discarded

    @property
    def is_disposable(self) -> bool:
        """True if the task has a container that can never run again.

        A user can start a standalone container again, and then expects to find its files.
        """
        return self._is_of_service and self.phase is Phase.ENDED and not self.is_discarded

    @property
    def needs_volumes(self) -> bool:
        """True if the task may run, or is a standalone container that a user can start again.

        A service's ended task stays only for its logs, and no command would remove it.
        """
        return self.may_run or (self.has_output and not self._is_of_service)

    @property
    def _is_of_service(self) -> bool:
        return self.spec is not None and not is_container(self.spec)

    @property
    def is_being_removed(self) -> bool:
        return self.phase in (Phase.REMOVE_QUEUED, Phase.REMOVING)

    @property
    def is_terminal(self) -> bool:
        return self.status.state >= api.TASK_STATE_COMPLETE

    @property
    def needs_links(self) -> bool:
        """True if the task needs network interfaces, because it is active or being prepared."""
        return not self.is_terminal or self.phase is Phase.PREPARING

    @property
    def is_routed(self) -> bool:
        """True if the task can send packets only through the node's router."""
        is_host = self.spec is not None and predefined_network_of(self.spec.task) == HOST
        return self.node.has_router and not is_host

    def may_use(self, generation_ids: Collection[str]) -> bool:
        """Return True if the task has volumes in these generations. An orphan may have any."""
        if self.spec is None:
            return bool(generation_ids)
        return any(volume.generation_id in generation_ids for volume in self.task.volumes)

    @property
    def is_active(self) -> bool:
        """True if the task may run, and the agent has its secrets and its links."""
        return self.may_run and self.served and self._networks is not None

    @property
    def uses_files(self) -> bool:
        """True if the task has got its files and volumes, and isn't going to stop."""
        is_waiting = self.status.state < api.TASK_STATE_READY and self.phase is not Phase.PREPARING
        return self.may_run and self.served and not (is_waiting or self._is_ending)

    def build_run(self) -> TaskRun:
        """Return what a runtime needs for the task, or raise RuntimeRefused."""
        assert self.spec is not None
        volumes = tuple(map(self._data.describe_volume, self.task.volumes))
        networks = self._networks or ()
        return task_run(self.task, self.spec, self.node, self._dependencies, networks, volumes)

    def follow_spec(self, spec: api.ServiceSpec) -> None:
        """Check the domains and ports of a later revision, which the task runs unchanged."""
        self._port_wait.set_spec(spec)
        self._port_watch.set_spec(spec)

    def row(self) -> bytes:
        return self.task.SerializeToString()

    def next_wakeup(self) -> float | None:
        times = (self._retries.next_wakeup(), self._backend.next_wakeup(), self.routed_at)
        times += (self._port_wait.next_check_at, self._port_watch.next_check_at)
        return min((at for at in times if at is not None), default=None)

    def handle(
        self, event: task_messages.TaskInput, now: float, now_ns: int
    ) -> list[effects.Effect | task_messages.AgentRequest]:
        self._out = []
        self._apply_event(event, now, now_ns)
        self._advance(now, now_ns)
        return self._out

    def _apply_event(self, event: task_messages.TaskInput, now: float, now_ns: int) -> None:
        match event:
            case task_messages.Assigned(task):
                self.served = True
                self._on_assigned(task)
            case task_messages.Withdrawn():
                self.withdrawn = True
            case task_messages.Discard():
                if self.is_disposable:
                    self._queue_removal()
            case task_messages.Compared(found, interruption):
                self._compared(found, interruption, now_ns)
            case task_messages.Interrupted(reason):
                self.interruption = reason
            case task_messages.Connected(networks=networks, connections=connections):
                self._networks, self._connections = networks, connections
            case events.LinksAdded():
                self._links_added(event, now)
            case task_messages.Admitted():
                self._on_admitted(now, now_ns)
            case task_messages.TaskSaved():
                self._on_saved(now_ns)
            case task_messages.Due():
                self._retries.end_pauses(now)
                self._port_wait.end_pause(now)
                self._port_watch.end_pause(now)
            case events.Prepared():
                self._on_prepared(event, now_ns)
            case events.PathsDeclared(paths=paths):
                self._report_paths(paths)
            case events.PrepareFailed():
                self._prepare_failed(event, now_ns)
            case events.OutsideWritersFound():
                self._start_or_wait(why_waiting(event), now, now_ns)
            case events.TaskStarted(started=started):
                self._task_started(started)
            case events.StartFailed():
                self._start_failed(event, now, now_ns)
            case events.Exited(exit=end):
                self._on_exited(end, now_ns)
            case events.WaitFailed():
                self._waits = False
                self._retries.note_failure("wait", now)
            case events.HealthReported(health=health):
                self._health_reported(health.status)
            case events.HealthFailed():
                self._watches_health = False
                self._retries.note_failure("health", now)
            case events.PortsChecked():
                self._ports_checked(event, now)
            case events.Stopped():
                self._on_stopped(now_ns)
            case events.StopFailed():
                self._stop_sent = self._request_sent = False
                self._retries.note_failure("stop", now)
            case events.Removed():
                self._on_removed()
            case events.RemoveFailed():
                self._remove_failed(now)
            case events.PortsOpened(endpoints=endpoints):
                self._ports_opened(endpoints)
            case events.PortsFailed(error=error):
                self._backend.open_failed()
                if not self._is_ending:
                    self._fault = Failure(error)
            case events.PortsDrained():
                self._backend.on_drained()
            case events.TaskQuiet():
                self._backend.on_quiet()

    def _on_assigned(self, task: api.Task) -> None:
        """Update the task if the manager has told it to start or stop, or marked it as ended."""
        changed = task.desired_state > self.task.desired_state
        if changed:
            self.task.desired_state = task.desired_state
            self.task.starts_first, self.task.must_be_ready = task.starts_first, task.must_be_ready
        if task.status.state >= api.TASK_STATE_COMPLETE and not self.is_terminal:
            data = list(self.status.data)
            self.task.status.CopyFrom(task.status)
            self.status.data[:] = data
            changed = True
        if task.HasField("stop") and task.stop != self.task.stop:
            self.task.stop.CopyFrom(task.stop)
            self._request_sent, changed = False, True
        if task.connections != self.task.connections:
            self.task.ClearField("connections")
            self.task.connections.extend(task.connections)
            changed = True
        self.task.start_after_ns = task.start_after_ns
        if self._update_volumes(task.volumes) or changed:
            self._out.append(task_messages.SaveTask())

    def _update_volumes(self, assigned: Sequence[api.TaskVolume]) -> bool:
        """Return True if the volumes have changed. A container keeps those that it mounts."""
        is_new = self.phase in (Phase.NEW, Phase.PREPARE_QUEUED, Phase.PREPARE_SAVING)
        kept = {} if is_new else {volume.name: volume for volume in self.task.volumes}
        volumes = [*kept.values(), *(volume for volume in assigned if volume.name not in kept)]
        if volumes == list(self.task.volumes):
            return False
        volumes = list(map(copy_with, volumes))
        del self.task.volumes[:]
        self.task.volumes.extend(volumes)
        return True

    def _compared(self, found: Found | None, interruption: str, now_ns: int) -> None:
        state = self.status.state
        self._touched = found is not None or state >= api.TASK_STATE_PREPARING
        self._was_started = (
            found.state is not ContainerState.CREATED
            if found is not None
            else self.status.HasField("container")
        )
        is_running = found is not None and found.state is ContainerState.RUNNING
        if state >= api.TASK_STATE_COMPLETE and not is_running:
            self.phase = Phase.ENDED
            self.is_discarded = found is None
        elif interruption and self.needs_machine and not is_running:
            self.phase, self.interruption = Phase.ENDED, interruption
            self._report_stop(now_ns, found.exit.exit_code if found and found.exit else None)
        elif found is None or (
            found.state is ContainerState.CREATED and state >= api.TASK_STATE_RUNNING
        ):
            self._missing(now_ns)
        elif found.state is ContainerState.CREATED:
            self.phase = Phase.CREATED if state >= api.TASK_STATE_READY else Phase.NEW
        elif is_running and not self._is_ending:
            self._runs_already = True
            self.phase = Phase.CREATED
        else:
            self.phase = Phase.UP
            if found.exit:
                self._on_exited(found.exit, now_ns)

    def _missing(self, now_ns: int) -> None:
        """Handle a task whose container is missing, without ever starting the task twice."""
        if self.status.state < api.TASK_STATE_STARTING:
            self.phase = Phase.NEW
            return
        self.phase = Phase.ENDED
        if self._to_stop:
            self._report_stop(now_ns)
        else:
            error = "task: its container was removed from this node"
            self._set_state(api.TASK_STATE_FAILED, self.status.message, now_ns, Failure(error))

    def _on_admitted(self, now: float, now_ns: int) -> None:
        if self.phase is Phase.PREPARE_QUEUED:
            self.phase = Phase.PREPARE_SAVING
            self._set_state(api.TASK_STATE_PREPARING, "preparing", now_ns)
            self._out.append(task_messages.SaveTask(wait=True))
        elif self.phase is Phase.START_QUEUED and self._runs_already:
            # An adoption starts nothing, so it doesn't wait for a database that may be unwritable.
            self._set_state(api.TASK_STATE_STARTING, "starting", now_ns)
            self._start_container()
        elif self.phase is Phase.START_QUEUED:
            self.phase = Phase.START_CHECKING
            if names := exclusive_data(self.status, self.spec):
                self._out.append(effects.FindOutsideWriters(self.id, names))
            else:
                self._start_or_wait("", now, now_ns)
        elif self.phase is Phase.REMOVE_QUEUED:
            self.phase = Phase.REMOVING
            self._out.append(effects.Remove(self.id))

    def _start_or_wait(self, unmet: str, now: float, now_ns: int) -> None:
        if self.phase is not Phase.START_CHECKING:
            return
        if not unmet:
            self.phase = Phase.START_SAVING
            self._set_state(api.TASK_STATE_STARTING, "starting", now_ns)
            self._out.append(task_messages.SaveTask(wait=True))
            return
        self._finish_step(Phase.CREATED)
        self._retries.pause_briefly("start", now)
        self._report_wait(unmet)

    def _report_wait(self, unmet: str) -> None:
        if unmet != self.status.err:
            at_ns = self.status.timestamp_ns + 1
            self._put_status(copy_with(self.status, err=unmet, timestamp_ns=at_ns))

    def _on_saved(self, now_ns: int) -> None:
        if self.phase not in (Phase.PREPARE_SAVING, Phase.START_SAVING):
            return
        assert self.spec is not None
        if error := why_forbidden(self.spec, self.node):
            self._finish_step(Phase.ENDED)
            self._set_state(api.TASK_STATE_REJECTED, self.status.message, now_ns, Failure(error))
        elif not self._has_data():
            self._finish_step(Phase.NEW if self.phase is Phase.PREPARE_SAVING else Phase.CREATED)
        elif self.phase is Phase.PREPARE_SAVING:
            try:
                run = self.build_run()
            except RuntimeRefused as refusal:
                self._prepare_failed(events.PrepareFailed(self.id, str(refusal), True), now_ns)
                return
            self.phase = Phase.PREPARING
            self._touched = True
            self._out.append(effects.Prepare(run))
        else:
            self._start_container()

    def _start_container(self) -> None:
        self.phase = Phase.STARTING
        self._was_started = True
        self._out.append(effects.Start(self.id, len(self._networks or ()) > 1))

    def _on_prepared(self, prepared: events.Prepared, now_ns: int) -> None:
        if self.phase is Phase.PREPARING:
            if self.status.state < api.TASK_STATE_READY:
                self.status.data[:] = prepared.data
                self.status.found_paths[:] = prepared.found_paths
                self.status.path_kinds.update(prepared.path_kinds)
            self._finish_step(Phase.CREATED)
            self._set_state(api.TASK_STATE_READY, "prepared", now_ns)

    def _report_paths(self, paths: Sequence[str]) -> None:
        if self.phase is not Phase.PREPARING:
            return
        self._finish_step(Phase.NEW)
        if not self.is_terminal:
            status = copy_with(self.status, timestamp_ns=self.status.timestamp_ns + 1)
            status.declared_paths[:] = paths
            self._put_status(status)

    def _has_data(self) -> bool:
        """Return True if the task may use its volumes now. Otherwise report the reason, if any."""
        if self._runs_already:
            return True
        if obstacle := self._data.find_obstacle(self.task, is_routed=self.is_routed):
            self._report_wait(obstacle)
        targets = {volume.target for volume in self.task.volumes}
        return obstacle is None and targets.issuperset(self.status.declared_paths)

    def _prepare_failed(self, failed: events.PrepareFailed, now_ns: int) -> None:
        if self.phase in (Phase.PREPARING, Phase.PREPARE_SAVING):
            self._finish_step(Phase.ENDED)
            state = api.TASK_STATE_REJECTED if failed.refused else api.TASK_STATE_FAILED
            failure = Failure(failed.error, failed.cause, failed.node_at_fault)
            self._set_state(state, "preparing", now_ns, failure)

    def _task_started(self, started: Started) -> None:
        if self.phase is Phase.STARTING:
            self._finish_step(Phase.UP)
            self._started = started

    def _start_failed(self, failed: events.StartFailed, now: float, now_ns: int) -> None:
        if self.phase is not Phase.STARTING:
            return
        if self._runs_already:
            self._adoption_failed(failed.error, now)
            return
        self._finish_step(Phase.ENDED)
        if self._to_stop:
            self._report_stop(now_ns)
            return
        state = api.TASK_STATE_REJECTED if failed.refused else api.TASK_STATE_FAILED
        error = f"starting container failed: {failed.error}"
        failure = Failure(error, api.TASK_CAUSE_START, failed.node_at_fault)
        self._set_state(state, "starting", now_ns, failure, failed.exit_code)

    def _adoption_failed(self, error: str, now: float) -> None:
        """Retry taking over a running container, or fail the task if no attempts remain."""
        self._finish_step(Phase.CREATED)
        if self._retries.note_failure("start", now) >= ADOPTION_ATTEMPTS and not self._is_ending:
            self._fault = Failure(f"task: cannot take over its container: {error}")

    def _on_exited(self, end: Exit, now_ns: int) -> None:
        if self.phase is not Phase.UP:
            return
        self.phase = Phase.ENDED
        self._waits = False
        at_ns = end.finished_at_ns or now_ns
        if self._fault:
            self._set_state(api.TASK_STATE_FAILED, "started", at_ns, self._fault, end.exit_code)
        elif self._to_stop:
            self._report_stop(at_ns, end.exit_code)
        elif end.exit_code == 0:
            self._set_state(api.TASK_STATE_COMPLETE, "finished", at_ns, None, 0)
        else:
            self._set_state(api.TASK_STATE_FAILED, "started", at_ns, failure_of(end), end.exit_code)

    def _on_stopped(self, now_ns: int) -> None:
        self._retries.note_success("stop")
        if self.phase is Phase.UP and self.spec is None:
            self._on_exited(Exit(None, now_ns), now_ns)

    def _on_removed(self) -> None:
        if self.phase is Phase.REMOVING:
            self.is_discarded = True
            self._finish_step(Phase.GONE if self.withdrawn else Phase.ENDED)

    def _remove_failed(self, now: float) -> None:
        if self.phase is Phase.REMOVING:
            self._finish_step(Phase.ENDED)
            self._retries.note_failure("remove", now)

    def _health_reported(self, status: HealthStatus) -> None:
        self._retries.note_success("health")
        self._health = status
        if self._is_ending:
            return
        if status is HealthStatus.UNHEALTHY and not self._health_is_advisory:
            self._fault = Failure("task: unhealthy container", api.TASK_CAUSE_UNHEALTHY)
        elif self._shows_health_changes and self.status.container.health != self._health_word:
            # The task's state hasn't changed, so increase the timestamp to make managers accept
            # this status as newer than the previous one.
            self._put_status(self._next_status(self.status.state, self.status.timestamp_ns + 1))

    def _ports_checked(self, found: events.PortsChecked, now: float) -> None:
        if self._is_ending:
            return
        if self.status.state == api.TASK_STATE_RUNNING:
            if (status := self._port_watch.record_check(found, self.task, now)) != self.status:
                self._put_status(copy_with(status, timestamp_ns=status.timestamp_ns + 1))
        elif self.status.state != api.TASK_STATE_STARTING:
            return
        elif self._port_wait.record_check(found, now, is_healthy=self._health_word == "healthy"):
            self._fault = Failure(f"task: {self._port_wait.obstacle}", api.TASK_CAUSE_WRONG_PORT)
        elif self._port_wait.obstacle:
            self._report_wait(self._port_wait.obstacle)

    def _links_added(self, added: events.LinksAdded, now: float) -> None:
        self._is_linking = False
        if self._is_ending:
            return
        if added.error:
            self._retries.note_failure("link", now)
            self._out.append(effects.Warn(f"Task {self.id}: {added.error}. Trying again."))
            return
        self._retries.note_success("link")
        self._linked = added.networks
        status = copy_with(self.status, timestamp_ns=self.status.timestamp_ns + 1)
        status.container.connected_network_ids[:] = [one.network_id for one in added.networks]
        if status.container != self.status.container:
            self._put_status(status)

    def _ports_opened(self, endpoints: Sequence[api.PortEndpoint]) -> None:
        if not self._backend.on_opened(endpoints):
            return
        known = list(self.status.endpoints)
        if self.status.state == api.TASK_STATE_RUNNING and known != list(endpoints):
            # The task's ports may have changed after an agent restart. Give the new status a later
            # timestamp, so that managers prefer it to a delayed one with the old ports.
            at_ns = self.status.timestamp_ns + 1
            self._put_status(self._next_status(api.TASK_STATE_RUNNING, at_ns))

    @property
    def _health_is_advisory(self) -> bool:
        if self.task.must_be_ready and self.status.state < api.TASK_STATE_RUNNING:
            return False  # Another task serves until this one is healthy.
        return self.spec is not None and self.spec.task.container.health_is_advisory

    @property
    def _shows_health_changes(self) -> bool:
        """True if each change in health should be sent to the managers as a new status.

        An ordinary service's task doesn't need this, because its state reflects its health.
        """
        return self._health_is_advisory or (self.spec is not None and is_container(self.spec))

    @property
    def _health_word(self) -> str:
        health = self._health or HealthStatus.NONE
        return "" if health is HealthStatus.NONE else health.value

    @property
    def _to_stop(self) -> bool:
        return self.withdrawn or bool(self.interruption) or not is_desired_running(self.task)

    @property
    def _is_ending(self) -> bool:
        """True if the task was asked to stop, has failed or is in a terminal state."""
        return self._to_stop or bool(self._fault) or self.is_terminal

    @property
    def _wants_start(self) -> bool:
        is_due = self.task.desired_state == api.TASK_STATE_RUNNING and self._networks is not None
        return (self._runs_already or is_due) and not self._retries.is_paused("start")

    @property
    def _has_routed_clients(self) -> bool:
        """True if the router may have sent connections to the task."""
        if self.spec is None or predefined_network_of(self.spec.task) or not self.node.has_router:
            return False
        is_reachable = bool(addresses_of(self.task) or self.spec.endpoint.ports)
        return is_reachable and self.status.state == api.TASK_STATE_RUNNING

    def _advance(self, now: float, now_ns: int) -> None:
        if self.routed_at is not None and now >= self.routed_at:
            self.routed_at = None
        if self.phase is Phase.UNKNOWN:
            return
        if self._is_ending:
            self._cancel_startup(now_ns)
        else:
            self._queue_next_step(now_ns)
        if self.phase is Phase.UP:
            self._look_after(now, now_ns)
        if self.phase in _OVER:
            self._out += self._backend.cut_connections(self._times.drain_max_s)
        if self.phase is Phase.ENDED:
            self._clean_up()
        if self.phase is Phase.GONE and self._backend.is_closed:
            self._out.append(task_messages.ForgetTask())

    def _queue_next_step(self, now_ns: int) -> None:
        self._set_state(api.TASK_STATE_ACCEPTED, "accepted", now_ns)
        if self.phase not in (Phase.NEW, Phase.CREATED) or not self._has_data():
            return
        if self.phase is Phase.NEW and self.served and self._networks is not None:
            self.phase = Phase.PREPARE_QUEUED
            self._out.append(task_messages.AcquireLimit("prepare"))
        elif self.phase is Phase.CREATED and self._wants_start and self.routed_at is None:
            self.phase = Phase.START_QUEUED
            self._out.append(task_messages.AcquireLimit("start"))

    def _cancel_startup(self, now_ns: int) -> None:
        """Mark an unstarted task as shut down, so that its replacement can start."""
        if self.phase in _STARTED:
            return
        if self._runs_already:
            self._finish_step(Phase.UP)
            return
        self._report_stop(now_ns)
        if self.phase is not Phase.PREPARING:
            self._finish_step(Phase.ENDED)
        elif not self._cancelled:
            self._cancelled = True
            self._out.append(effects.CancelPrepare(self.id))

    def _look_after(self, now: float, now_ns: int) -> None:
        if self.spec is not None and not self._waits and not self._retries.is_paused("wait"):
            self._waits = True
            self._out.append(effects.Wait(self.id))
        if self.task.HasField("stop"):
            self._obey_stop_request()
        if self._is_ending:
            self._stop_container(now)
            return
        if self._started is None:
            # The container has already exited. The `Wait` effect will report its exit status.
            return
        if self._networks is None:
            return  # The agent has restarted and hasn't checked the task's routes yet.
        may_link = not (self._is_linking or self._retries.is_paused("link"))
        if may_link and self._linked != self._connections:
            self._is_linking, self._linked = True, None
            self._out.append(effects.AddLinks(self.id, self._connections))
        self._out += self._backend.enter(self._task_ports())
        if not self._watches_health and not self._retries.is_paused("health"):
            self._watches_health = True
            self._out.append(effects.WatchHealth(self.id))
        is_fit = self._health is not None if self._health_is_advisory else self._health in _HEALTHY
        if not is_fit:
            return
        if self.status.state == api.TASK_STATE_RUNNING:
            self._watch_ports(self._started, self._networks, now)
            return
        if not self._port_wait.is_over(self._networks, is_healthy=self._health_word == "healthy"):
            self._out += self._port_wait.begin_check(self._started, self._networks, now)
        elif not self._backend.is_opening:
            obstacle = self._port_wait.obstacle if self._port_wait.ports else ""
            message = f"started, although {obstacle}" if obstacle else "started"
            self._set_state(api.TASK_STATE_RUNNING, message, now_ns, lacks_port=bool(obstacle))
            self._watch_ports(self._started, self._networks, now)

    def _watch_ports(self, started: Started, networks: Sequence[TaskNetwork], now: float) -> None:
        # An advisory health check says that the program is still starting.
        if self._health is not HealthStatus.STARTING:
            self._out += self._port_watch.begin_check(self.task, started, networks, now)

    def _task_ports(self) -> list[effects.TaskPort]:
        """Return the ports on which the agent should listen on the task's behalf."""
        if self.spec is None or self._started is None:
            return []
        before = {(e.target_port, e.protocol): e.port for e in self.status.endpoints}
        routed = {strip_prefix(network.address) for network in self._networks or ()}
        ports: list[effects.TaskPort] = []
        for port, host_port, host_ip in published_ports(self.spec):
            endpoint = self._started.endpoints.get(port)
            # Skip ingress ports if the task has an overlay address, which is directly reachable.
            if endpoint is not None and (host_port is not None or not self.task.addresses):
                preferred = before.get((port.target, protocol_number(port)), 0)
                in_router = endpoint.host in routed
                ports.append(
                    effects.TaskPort(port, endpoint, host_port, preferred, in_router, host_ip)
                )
        return ports

    def _obey_stop_request(self) -> None:
        if not self._request_sent and not self._retries.is_paused("stop"):
            self._request_sent, stop = True, self.task.stop
            grace_ns = stop.grace_ns if stop.HasField("grace_ns") else GRACE_NS_MAX
            self._out.append(effects.Stop(self.id, grace_ns / 1e9, stop.signal))

    def _stop_container(self, now: float) -> None:
        # A user's grace period replaces the task's own, unless the task is being removed.
        # A drain that has already begun is finished.
        is_removed = self.withdrawn or self.task.desired_state == api.TASK_STATE_REMOVE
        if self.task.stop.HasField("grace_ns") and not is_removed and self._stop_began is None:
            return
        if self._stop_began is None:
            if self.routed_at is not None:
                return
            self._stop_began = now
        if self._has_routed_clients:
            self._backend.enter_router()
        self._out += self._backend.leave(now, self._drain_s())
        if self._backend.has_left and not self._stop_sent and not self._retries.is_paused("stop"):
            self._stop_sent = True
            self._out.append(effects.Stop(self.id, self._grace_left_s(now)))

    def _drain_s(self) -> float:
        """Return how many seconds open requests get to finish before the task is stopped."""
        return 0.0 if self._fault else min(self._grace_s() / 2, self._times.drain_max_s)

    def _grace_s(self) -> float:
        return defaults.stop_grace_s(self.spec or api.ServiceSpec())

    def _grace_left_s(self, now: float) -> float:
        grace = self._grace_s()
        assert self._stop_began is not None
        spent = max(0.0, now - self._stop_began - self._times.announce_s)
        return max(grace - spent, grace / 2)

    def _clean_up(self) -> None:
        if not self.withdrawn or self._retries.is_paused("remove"):
            return
        if self._touched:
            self._queue_removal()
        else:
            self.phase = Phase.GONE

    def _queue_removal(self) -> None:
        self.phase = Phase.REMOVE_QUEUED
        self._out.append(task_messages.AcquireLimit("remove"))

    def _finish_step(self, phase: Phase) -> None:
        limit = _LIMIT_BY_PHASE.get(self.phase)
        self.phase = phase
        if limit is not None:
            self._out.append(task_messages.ReleaseLimit(limit))

    def _report_stop(self, at_ns: int, exit_code: int | None = None) -> None:
        """Report an end that wasn't the task's own, so that no restart policy applies to it."""
        failure = Failure(self.interruption) if self.interruption else None
        may_have_run = self.status.state >= api.TASK_STATE_STARTING
        stays_stopped = failure and may_have_run and self.spec is not None and is_one_off(self.spec)
        state = api.TASK_STATE_FAILED if stays_stopped else api.TASK_STATE_SHUTDOWN
        self._set_state(state, "shutdown", at_ns, failure, exit_code)

    def _set_state(
        self,
        state: api.TaskState.ValueType,
        message: str,
        at_ns: int,
        failure: Failure | None = None,
        exit_code: int | None = None,
        *,
        lacks_port: bool = False,
    ) -> None:
        """Advance the task's observed state, unless it is already further along or terminal."""
        if state <= self.status.state or self.is_terminal:
            return
        status = self._next_status(state, at_ns)
        status.message = message
        status.started_without_port |= lacks_port
        if failure is not None:
            status.err, status.cause, status.node_at_fault, status.has_exited = failure
        if exit_code is not None:
            status.container.exit_code = exit_code
        self._put_status(status)

    def _next_status(self, state: api.TaskState.ValueType, at_ns: int) -> api.TaskStatus:
        endpoints = self._backend.endpoints if state == api.TASK_STATE_RUNNING else ()
        status = next_status(self.status, state, at_ns, self._started, endpoints)
        if self._health_word:
            status.container.health = self._health_word
            status.container.was_healthy |= self._health is HealthStatus.HEALTHY
        if self._started is not None and self.spec is not None:
            own = self.spec.task.container
            status.container.image_command[:] = image_command(self._started.command, own)
            if not self.task.addresses:
                status.container.local_address = self._started.address
        return status

    def _put_status(self, status: api.TaskStatus) -> None:
        self.task.status.CopyFrom(status)
        self._out.append(task_messages.SaveTask())
        self._out.append(task_messages.ReportStatus())
