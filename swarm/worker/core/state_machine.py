"""The agent's state machine, which reconciles assigned tasks with local containers.

`AgentCore.handle` takes one event and returns effects without doing any I/O. `next_wakeup` returns
the time of the next Wake event.

At startup the agent loads its database, opens a session, lists the runtime's containers and matches
them with the stored tasks. It removes orphaned containers only after a manager has sent complete
assignments, because the database may be out of date.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.model.failover import LEASE_RELEASE_S
from swarm.model.nodes.conditions import SHUT_DOWN
from swarm.model.time.timers import Wakeups
from swarm.worker.core import effects, events
from swarm.worker.core.data.copies import Copies
from swarm.worker.core.data.following import keep_served_files, restore_files
from swarm.worker.core.data.generations import Generations
from swarm.worker.core.data.leases import LEASE, PAIR, Leases
from swarm.worker.core.data.snapshots import Snapshots
from swarm.worker.core.data.steps import Steps
from swarm.worker.core.data.volumes import OutsideVolumes, UsableData
from swarm.worker.core.data.writers import WriterQueue
from swarm.worker.core.journal import Journal
from swarm.worker.core.machine.conditions import Conditions
from swarm.worker.core.machine.shutdown import RESTARTED, Shutdown
from swarm.worker.core.network import stored
from swarm.worker.core.network.state_machine import NetworkCore
from swarm.worker.core.retries import Retries
from swarm.worker.core.session.outbox import Outbox
from swarm.worker.core.session.session import (
    AttachTo,
    NodeRemoved,
    Rng,
    Session,
    SessionOver,
    SessionRequest,
    SessionTimes,
    Subscribe,
    Unsubscribe,
)
from swarm.worker.core.session.subscriptions import Attachments, Subscriptions
from swarm.worker.core.tasks import task_messages
from swarm.worker.core.tasks.concurrency_limit import ConcurrencyLimit
from swarm.worker.core.tasks.readiness import gets_extra_checks
from swarm.worker.core.tasks.run import NodeFacts
from swarm.worker.core.tasks.secrets_configs import Dependencies
from swarm.worker.core.tasks.task import Phase, TaskStateMachine, TaskTimes
from swarm.worker.runtime.driver import Found

TASK = "task"
REVISION = "revision"
MANAGERS = "managers"  # This database row holds the last known list of managers.
BOOT = "boot"  # This database row names the boot in which the stored tasks were last seen.
POSITION = "position"  # This database row holds the version of the last applied task assignments.
_NODE_REMOVED = "its node was removed from the cluster"


@dataclass(frozen=True, slots=True)
class AgentConfig:
    """The agent's settings.

    The `parallel_*` fields limit concurrent operations, because many simultaneous starts overload a
    node.
    """

    parallel_prepares: int = 4
    parallel_starts: int = 4
    parallel_removes: int = 4
    session: SessionTimes = field(default_factory=SessionTimes)
    task: TaskTimes = field(default_factory=TaskTimes)
    scale: Scale = field(default_factory=Scale)


class AgentCore:
    def __init__(self, node_id: str, rng: Rng, config: AgentConfig | None = None) -> None:
        self._config = config or AgentConfig()
        self._node_id = node_id
        self._facts = NodeFacts(node_id)
        self._description = api.NodeDescription()
        self._port_faults: Sequence[api.PortFault] = ()
        self._conditions = Conditions()
        self._session = Session(rng, self._config.session, Outbox())
        self._journal = Journal()
        self._volumes = OutsideVolumes()
        times = self._config.task
        self._generations = Generations(node_id, Retries(times.retry_min_s, times.retry_max_s))
        self._leases = Leases(node_id, self._journal)
        self._copies = Copies(self._leases, Retries(times.retry_min_s, times.retry_max_s))
        self._snapshots = Snapshots(Retries(times.retry_min_s, times.retry_max_s))
        self._usable = UsableData()
        self._network = NetworkCore(node_id, self._journal, self._config.scale)
        self._dependencies = Dependencies()
        self._subscriptions = Subscriptions()
        self._attachments = Attachments()
        self._limits: Mapping[task_messages.LimitName, ConcurrencyLimit] = {
            "prepare": ConcurrencyLimit(self._config.parallel_prepares),
            "start": ConcurrencyLimit(self._config.parallel_starts),
            "remove": ConcurrencyLimit(self._config.parallel_removes),
        }
        self._writers = WriterQueue()
        self._steps = Steps(self._leases, self._copies)
        self._tasks: dict[str, TaskStateMachine] = {}
        # The dict serves as an ordered set, so the order of effects doesn't depend on hashing.
        self._assigned: dict[str, None] = {}
        # The statuses of these tasks wait for a save.
        self._unreported: list[str] = []
        self._revisions: dict[str, api.ServiceRevision] = {}
        # Containers found at startup that haven't been matched to a task yet, keyed by task ID.
        self._found: dict[str, Found] | None = None
        self._has_all_assignments = False
        self._stopping_all = False
        self._shutdown: Shutdown | None = None
        self._all_stopped = False
        # True from the managers' confirmation of a restart until the agent may exit.
        self._awaits_exit = False
        self._boot = b""
        # Says why containers may have ended while no agent ran, if the machine was the cause.
        self._interruption = ""
        self._retries = Retries(times.retry_min_s, times.retry_max_s)
        self._wakeups = Wakeups[str, float]()
        self._out: list[effects.Effect] = []

    @property
    def tasks(self) -> Mapping[str, TaskStateMachine]:
        """The tasks' state machines, keyed by task ID. Callers must not modify them."""
        return self._tasks

    @property
    def dependencies(self) -> Dependencies:
        """The secrets and configs that this node holds. Callers must not modify them."""
        return self._dependencies

    @property
    def network(self) -> NetworkCore:
        """The state machine of the node's network. Callers must not modify it."""
        return self._network

    @property
    def datasets(self) -> Mapping[str, api.Dataset]:
        """The datasets that are in force, by generation id. Callers must not modify them."""
        return self._generations.in_force

    @property
    def pending_generations(self) -> dict[str, str]:
        return self._generations.pending

    @property
    def pairs(self) -> Mapping[str, api.StandbyPair]:
        """The node's pairs, by dataset id. Callers must not modify them."""
        return self._leases.pairs

    @property
    def copies(self) -> Mapping[str, api.StandbyCopy]:
        """The copies that the node has received, by dataset id. Callers must not modify them."""
        return {key: copy for key, copy in self._copies.stored.items() if copy.taken_at_ns}

    @property
    def connected(self) -> bool:
        """True if a manager has replied in the current session."""
        return self._session.is_up

    @property
    def restart_timeout_s(self) -> float:
        """How many seconds to wait for RestartAnnounced."""
        return max(self._session.reaction_s, LEASE_RELEASE_S if self._leases.is_needed else 0.0)

    @property
    def position(self) -> tuple[int, int]:
        """The version of the last applied task assignments. Older versions are rejected."""
        return self._session.position

    @property
    def managers(self) -> list[str]:
        """The HOST:PORT of every known manager."""
        return self._session.managers

    def is_removable(self, generation_id: str) -> bool:
        """Return True if a user may delete this generation now."""
        return self._found is not None and self._generations.is_removable(
            generation_id, self._tasks.values(), self._steps.busy_ids
        )

    def accepts_copy(self, node_id: str, label: api.CopyLabel) -> bool:
        """Return True if that node may send this copy now."""
        return self._leases.accepts_copy(node_id, label)

    def find_copied_dataset(self, dataset_id: str) -> api.Dataset | None:
        return self._copies.find_row(dataset_id)

    def wants_snapshots(self, dataset_id: str) -> bool:
        """Return True if the node takes the dataset's snapshots as its standby."""
        return self._snapshots.wants_kept(dataset_id)

    def list_spare_snapshots(self) -> list[api.VolumeBackup]:
        """Return the snapshots that give way to an image or a download, in that order."""
        return self._snapshots.list_spare()

    def grant_leases(self, node_id: str, request: api.Leases) -> api.Leases:
        """Return the answer to a node that asks its standby for leases."""
        return self._leases.grant_leases(node_id, request)

    def next_wakeup(self) -> float | None:
        times = (
            self._session.next_wakeup(),
            self._wakeups.earliest(),
            self._retries.next_wakeup(),
            self._volumes.next_wakeup(),
            self._generations.next_wakeup(),
            self._steps.next_wakeup(),
            self._leases.next_wakeup(),
            self._copies.next_wakeup(),
            self._snapshots.next_wakeup(),
            self._network.next_wakeup(),
            self._shutdown.next_wakeup() if self._shutdown else None,
        )
        return min((at for at in times if at is not None), default=None)

    def handle(self, event: events.Event, now: float, now_ns: int) -> list[effects.Effect]:
        """Process one event and return the effects to carry out.

        `now` is monotonic time in seconds, and `now_ns` is Unix time in nanoseconds.
        """
        self._out = []
        self._out += self._generations.handle(event, now)
        self._out += self._copies.handle(event, now)
        self._out += self._snapshots.handle(event, now)
        self._dispatch_event(event, now, now_ns)
        self._out += self._volumes.handle(event, now)
        self._judge_conditions(event, now, now_ns)
        self._wake_tasks(now, now_ns)
        self._interrupt_tasks(now, now_ns)
        self._serve_leases(now, now_ns)
        self._permit_exit()
        self._serve_network(now, now_ns)
        self._serve_data(now, now_ns)
        self._admit_tasks(now, now_ns)
        self._flush_journal()
        self._finish_stop_all(now)
        self._serve_session(self._session.run_timers(now), now, now_ns)
        return self._out

    def _dispatch_event(self, event: events.Event, now: float, now_ns: int) -> None:
        match event:
            case events.Loaded():
                self._on_loaded(event, now)
            case events.Saved():
                self._retries.note_success("save")
                for task_id in self._journal.finish_save():
                    self._step_task(task_id, task_messages.TaskSaved(), now, now_ns)
                self._report_waiting()
            case events.SaveFailed(error=error):
                self._save_failed(error, now)
                self._report_waiting()
            case events.RuntimeListed(found=found):
                self._on_listed(found, now, now_ns)
            case events.RuntimeListFailed(error=error):
                self._retries.note_failure("list", now)
                self._out.append(effects.Warn(f"The runtime can't list its containers: {error}"))
            case events.LogsEnded(subscription_id=subscription_id, task_id=task_id, error=error):
                self._subscriptions.finish_reading(subscription_id, task_id, error)
                self._end_subscriptions()
            case events.DiscardTasks(task_ids):
                for task_id in task_ids:
                    self._step_task(task_id, task_messages.Discard(), now, now_ns)
            case events.StepEnded(result):
                self._steps.end_step(result)
            case events.LeasesGranted(node_id, leases):
                self._leases.ingest_grant(node_id, leases)
            case events.StopAll():
                self._stop_all(now, now_ns)
            case events.ShutDown():
                self._shutdown = Shutdown(now + self._session.reaction_s)
                self._interruption = self._interruption or SHUT_DOWN
            case events.Deregister():
                self._out += self._session.deregister()
            case (
                events.Wake()
                | events.Received()
                | events.SessionClosed()
                | events.ManagersGiven()
                | events.CertificateRenewed()
                | events.AnnounceRestart()
            ):
                self._serve_session(self._session.handle(event, now), now, now_ns)
            case events.Described(description=description):
                self._set_facts(description)
                self._set_description(description, now, now_ns)
            case events.PortFaultsChanged(faults):
                self._port_faults = faults
                self._set_description(self._description, now, now_ns)
            case events.RoutesChanged(routes):
                self._network.set_routes(routes)
                self._set_description(self._description, now, now_ns)
            case events.DataPathChanged(data_path):
                description = deepcopy(self._description)
                description.data_path.CopyFrom(data_path)
                self._set_description(description, now, now_ns)
            case events.MachineMeasured() | events.RuntimeChecked() | events.PoolChecked():
                pass  # _judge_conditions processes these events.
            case events.VolumesListed() | events.VolumesListFailed() | events.VolumesRemoved():
                pass  # OutsideVolumes.handle processes these events.
            case _:
                if isinstance(event, events.NetworkEvent):
                    self._network.handle_event(event, now)
                elif not isinstance(
                    event, events.GenerationEvent | events.StandbyEvent | events.SnapshotEvent
                ):
                    self._warn_of(event)
                    self._step_task(event.task_id, event, now, now_ns)

    def _judge_conditions(self, event: events.Event, now: float, now_ns: int) -> None:
        conditions, network = self._conditions, self._network
        match event:
            case events.MachineMeasured(disks, memory, is_python_replaced, has_apparmor_failed):
                conditions.ingest_disks(disks, now, can_save=not self._retries.is_failing("save"))
                conditions.ingest_memory(memory, now)
                conditions.ingest_python(now, is_replaced=is_python_replaced)
                conditions.ingest_apparmor(now, has_failed=has_apparmor_failed)
                conditions.ingest_network(network.fault, network.unreached_peers, now)
            case events.RuntimeChecked(error):
                conditions.ingest_runtime(error, now)
            case events.PoolChecked(error):
                conditions.ingest_pool(error, now)
            case events.ShutDown():
                conditions.report_shutdown(now)
            case events.Received(message=message) if message.sent_at_ns:
                conditions.ingest_clock(now_ns - message.sent_at_ns, now)
            case _:
                return
        if conditions.changed:
            conditions.changed = False
            self._set_description(self._description, now, now_ns)

    def _set_facts(self, description: api.NodeDescription) -> None:
        self._facts = NodeFacts(
            self._node_id,
            description.hostname,
            description.platform.architecture,
            description.platform.os,
            self._network.has_router,
            tuple(description.engine.allowed),
            description.data_path.fallback,
            description.engine.runtime,
        )
        for machine in self._tasks.values():
            machine.node = self._facts

    def _set_description(self, description: api.NodeDescription, now: float, now_ns: int) -> None:
        """Send the node's description, with all that the agent adds to it, to the manager."""
        self._description = api.NodeDescription()
        self._description.CopyFrom(description)
        self._description.outside_volumes[:] = self._volumes.names
        if self._generations.report is not None:
            self._description.data.CopyFrom(self._generations.report)
            self._description.data.waits.extend(self._steps.waits)
            self._snapshots.add_to_report(self._description.data)
            self._copies.add_to_report(self._description.data)
        del self._description.port_faults[:]
        self._description.port_faults.extend(self._port_faults)
        self._description.routes[:] = self._network.routes
        del self._description.conditions[:]
        self._description.conditions.extend(self._conditions.reported)
        del self._description.step_results[:]
        self._description.step_results.extend(self._steps.results)
        self._volumes.changed = self._steps.changed = self._copies.changed = False
        self._snapshots.changed = False
        self._serve_session(
            self._session.handle(events.Described(self._description), now), now, now_ns
        )

    def _on_loaded(self, loaded: events.Loaded, now: float) -> None:
        known: list[str] = []
        self._description = loaded.description
        self._boot = loaded.boot.encode()
        self._network.load_rows(loaded)
        self._leases.load_rows(loaded.rows)
        self._copies.load_rows(loaded.copied_datasets)
        self._network.leased.set_leases(self._leases.end_by_generation)
        self._set_facts(loaded.description)
        tasks: list[api.Task] = []
        for row in loaded.rows:
            match row.kind:
                case "task":
                    tasks.append(api.Task.FromString(row.value))
                case "revision":
                    self._revisions[row.key] = api.ServiceRevision.FromString(row.value)
                case "managers":
                    info = api.SessionInfo.FromString(row.value)
                    known = [manager.address for manager in info.managers]
                case "boot":
                    self._interruption = RESTARTED if row.value != self._boot else ""
                case "position":
                    position = api.Assignments.FromString(row.value)
                    self._session.position = (position.incarnation, position.store_version)
                case kind if kind in (*stored.ROW_KINDS, PAIR, LEASE):
                    pass  # NetworkCore and Leases load their own rows.
                case _:
                    self._out.append(
                        effects.Warn(f"the database has a row of unknown kind {row.kind}")
                    )
        for task in tasks:
            self._load_task(task, now)
        self._session.begin(loaded, known, now)
        self._out.append(effects.ListRuntime())

    def _load_task(self, task: api.Task, now: float) -> None:
        spec = self._spec_of(task)
        if spec is None:
            self._out.append(effects.Warn(f"the database has task {task.id} without its spec"))
            return
        self._assigned[task.id] = None
        self._tasks[task.id] = self._new_machine(task, spec)
        self._network.track_task(self._tasks[task.id], now)
        self._session.put_status(task.id, task.status)

    def _new_machine(self, task: api.Task, spec: api.ServiceSpec | None) -> TaskStateMachine:
        times = self._config.task
        return TaskStateMachine(task, spec, self._facts, times, self._dependencies, self._usable)

    def _on_listed(self, found: Iterable[Found], now: float, now_ns: int) -> None:
        self._found = {container.task_id: container for container in found}
        for task_id in list(self._tasks):
            self._match_container(task_id, now, now_ns)
        # This is saved together with the statuses of the tasks that the last boot has ended.
        self._journal.put(BOOT, "", self._boot)
        if self._has_all_assignments:
            self._remove_orphans(now, now_ns)

    def _match_container(self, task_id: str, now: float, now_ns: int) -> None:
        if self._found is not None:
            compared = task_messages.Compared(self._found.pop(task_id, None), self._interruption)
            self._step_task(task_id, compared, now, now_ns)

    def _remove_orphans(self, now: float, now_ns: int) -> None:
        """Remove this node's containers that belong to no known task."""
        for task_id in list(self._found or {}):
            orphan = api.Task(id=task_id)
            self._tasks[task_id] = self._new_machine(orphan, None)
            self._match_container(task_id, now, now_ns)

    def _serve_session(
        self, outputs: Iterable[effects.Effect | SessionRequest], now: float, now_ns: int
    ) -> None:
        for output in outputs:
            match output:
                case api.Assignments() as assignments:
                    self._apply_assignments(assignments, now, now_ns)
                case api.Dependencies() as dependencies:
                    self._dependencies.stage_message(dependencies)
                case api.ImageDuties() as duties:
                    self._out.append(effects.KeepImages(duties))
                case effects.RestartAnnounced():
                    self._awaits_exit = True
                case api.Leases() as leases:
                    self._leases.ingest_grant("", leases)
                case api.SessionInfo() as info:
                    self._journal.put(MANAGERS, "", _managers_row(info))
                    self._network.ingest_node_status(info.node.status)
                case Subscribe(session, subscription):
                    self._subscribe_logs(session, subscription)
                case Unsubscribe(subscription_id):
                    self._out += self._subscriptions.remove(subscription_id)
                case AttachTo(session, request):
                    self._attachments.add(session, request)
                    self._attach_waiting(request.task_id)
                case effects.Detach(attach_id):
                    self._attachments.remove(attach_id)
                    self._out.append(output)
                case NodeRemoved():
                    self._stop_serving(now, now_ns)
                case SessionOver():
                    self._attachments.clear()
                    self._dependencies.drop_staged()
                    self._out += self._subscriptions.clear()
                case _:
                    self._out.append(output)

    def _apply_assignments(self, assignments: api.Assignments, now: float, now_ns: int) -> None:
        if self._stopping_all:
            return
        for revision in assignments.revisions:
            self._put_revision(revision)
        unknown = [
            t.id for t in assignments.tasks if t.id not in self._tasks and not self._spec_of(t)
        ]
        if unknown:
            reason = f"the manager sent tasks without their specs: {', '.join(unknown[:3])}"
            self._serve_session(self._session.reject_assignments(reason, now), now, now_ns)
            return
        self._dependencies.apply_assignments(assignments)
        position = api.Assignments(
            incarnation=assignments.incarnation, store_version=assignments.store_version
        )
        self._journal.put(POSITION, "", position.SerializeToString())
        if assignments.HasField("data"):
            self._assign_data(deepcopy(assignments.data), assignments.incarnation, now, now_ns)
        late_ids = set(assignments.late_task_ids)
        for task in assignments.tasks:
            is_late = task.id in late_ids
            self._take_task(task, now, now_ns, complete=assignments.complete, is_late=is_late)
        removed: Iterable[str] = assignments.removed_task_ids
        if assignments.complete:
            wanted = {task.id for task in assignments.tasks}
            removed = [task_id for task_id in self._assigned if task_id not in wanted]
        for task_id in removed:
            self._withdraw_task(task_id, now, now_ns)
        self._network.apply_assignments(assignments)
        if assignments.complete:
            self._has_all_assignments = True
            self._remove_orphans(now, now_ns)
            self._drop_revisions(assignments)

    def _assign_data(
        self, data: api.DataAssignments | None, incarnation: int, now: float, now_ns: int
    ) -> None:
        """Replace the node's data assignments. With None, it changes nothing on its disk."""
        self._generations.assign(data, incarnation)
        data = data or api.DataAssignments()
        self._leases.assign(data)
        self._copies.assign(data)
        self._snapshots.assign(data)
        self._out += self._steps.assign(data.steps, now, now_ns)

    def _take_task(
        self, task: api.Task, now: float, now_ns: int, *, complete: bool, is_late: bool
    ) -> None:
        self._assigned[task.id] = None
        machine = self._tasks.get(task.id) or self._new_machine(task, self._spec_of(task))
        is_new = task.id not in self._tasks
        # Each new session repeats the task, which must not make it wait again.
        if is_late and (is_new or task.desired_state > machine.task.desired_state):
            machine.routed_at = now + self._session.heartbeat_gap_max_s
        if is_new:
            machine.served = True
            self._tasks[task.id] = machine
            self._journal.put(TASK, task.id, machine.row())
            self._network.track_task(machine, now)
            self._match_container(task.id, now, now_ns)
            return
        if task.revision != machine.task.revision and (spec := self._spec_of(task)):
            # A task keeps running if a domain is added or removed, and gets the new revision.
            machine.follow_spec(spec)
        if complete and task.status == machine.status:
            self._session.forget_status(task.id)
        elif complete and task.status.state <= machine.status.state:
            # Resend the status, because a manager restored from a backup may have lost it.
            self._report_status(task.id)
        self._step_task(task.id, task_messages.Assigned(task), now, now_ns)

    def _withdraw_task(self, task_id: str, now: float, now_ns: int) -> None:
        self._assigned.pop(task_id, None)
        self._session.forget_status(task_id)
        self._step_task(task_id, task_messages.Withdrawn(), now, now_ns)

    def _put_revision(self, revision: api.ServiceRevision) -> None:
        """Store a service revision, replacing any with the same number.

        Numbers can repeat after the cluster is restored from a backup.
        """
        key = f"{revision.service_id}.{revision.revision}"
        if self._revisions.get(key) != revision:
            self._revisions[key] = revision
            self._journal.put(REVISION, key, revision.SerializeToString())

    def _drop_revisions(self, assignments: api.Assignments) -> None:
        """Delete the service revisions that no local task uses.

        Call this only when the full list of tasks arrives. At any other time, a future task might
        need a deleted revision, and a manager sends each revision only once per session.
        """
        used = {_revision_key(machine.task) for machine in self._tasks.values()}
        used |= {f"{r.service_id}.{r.revision}" for r in assignments.revisions}
        for key in [key for key in self._revisions if key not in used]:
            del self._revisions[key]
            self._journal.delete(REVISION, key)

    def _spec_of(self, task: api.Task) -> api.ServiceSpec | None:
        revision = self._revisions.get(_revision_key(task))
        return revision.spec if revision is not None else None

    def _subscribe_logs(self, session: int, subscription: api.LogSubscription) -> None:
        for task_id in self._subscriptions.add(session, subscription):
            machine = self._tasks.get(task_id)
            if machine is None:  # The node may still have its log.
                self._out += self._subscriptions.start_reading(task_id)
            else:
                self._show_logs(machine)
        self._end_subscriptions()

    def _show_logs(self, machine: TaskStateMachine) -> None:
        if machine.phase is Phase.UNKNOWN:
            return  # The agent has just started and has not listed its containers yet.
        if machine.has_output or (machine.is_discarded and not machine.status.never_started):
            self._out += self._subscriptions.start_reading(machine.id)
        else:
            self._subscriptions.skip_task(machine.id, following=machine.is_terminal)

    def _end_subscriptions(self) -> None:
        for subscription_id, error in self._subscriptions.pop_done():
            self._out += self._session.logs_done(subscription_id, error)

    def _attach_waiting(self, task_id: str) -> None:
        machine = self._tasks.get(task_id)
        if machine is not None and machine.can_be_attached:
            self._out += self._attachments.started(task_id)

    def _step_task(
        self, task_id: str, event: task_messages.TaskInput, now: float, now_ns: int
    ) -> None:
        machine = self._tasks.get(task_id)
        if machine is None:
            return
        was_active = machine.is_active
        for output in machine.handle(event, now, now_ns):
            self._handle_request(machine, output)
        # A task may also have ended before this agent started.
        if was_active != machine.is_active:
            self._out += restore_files(machine, self._tasks.values())
        self._network.track_task(machine, now)
        self._wakeups.set(task_id, machine.next_wakeup() if task_id in self._tasks else None)
        if self._subscriptions.waits_for(task_id):
            self._show_logs(machine)
            self._end_subscriptions()
        self._attach_waiting(task_id)

    def _handle_request(
        self, machine: TaskStateMachine, output: effects.Effect | task_messages.AgentRequest
    ) -> None:
        match output:
            case task_messages.AcquireLimit("start"):
                self._writers.enter(machine)
            case task_messages.AcquireLimit(limit):
                self._limits[limit].enter(machine.id)
            case task_messages.ReleaseLimit(limit):
                self._writers.leave(machine.id)
                self._limits[limit].leave(machine.id)
            case task_messages.SaveTask(wait):
                if machine.id in self._assigned:
                    self._journal.put(TASK, machine.id, machine.row())
                if wait:
                    self._journal.add_waiter(machine.id)
            case task_messages.ReportStatus():
                self._report_status(machine.id)
            case task_messages.DrainTask(timeout_s):
                self._network.drain_task(machine.task, timeout_s)
            case task_messages.ForgetTask():
                self._forget_task(machine.id)
            case effects.Prepare(run):
                run = keep_served_files(run, machine, self._tasks.values())
                self._out.append(effects.Prepare(run))
            case effects.WatchHealth(task_id) if machine.spec is not None:
                on_node = ((m.task, m.spec) for m in self._tasks.values() if m.spec is not None)
                proved_ids = self._usable.list_proved(_revision_key(machine.task))
                extra_checks = gets_extra_checks(machine.task, machine.spec, on_node, proved_ids)
                self._out.append(effects.WatchHealth(task_id, extra_checks))
            case _:
                self._out.append(output)

    def _report_status(self, task_id: str) -> None:
        """Send a task's status, but say that it has never started only once that is saved.

        Managers then run it elsewhere, with new volumes. An agent that had forgotten its end could
        get the task again from an outdated manager, and start it.
        """
        machine = self._tasks.get(task_id)  # A node that leaves may have forgotten the task.
        if machine is None or task_id not in self._assigned:
            return
        if machine.status.never_started and not self._journal.is_saved(TASK, task_id):
            if not self._retries.is_failing("save"):
                self._unreported.append(task_id)
                return
            machine.status.never_started = False
            self._journal.put(TASK, task_id, machine.row())
        self._session.put_status(task_id, machine.status)

    def _report_waiting(self) -> None:
        task_ids, self._unreported = self._unreported, []
        for task_id in task_ids:
            self._report_status(task_id)

    def _forget_task(self, task_id: str) -> None:
        del self._tasks[task_id]
        self._journal.delete(TASK, task_id)

    def _wake_tasks(self, now: float, now_ns: int) -> None:
        for task_id in self._wakeups.pop_due(now):
            self._step_task(task_id, task_messages.Due(), now, now_ns)
        listing = self._retries.is_paused("list")
        self._retries.end_pauses(now)
        if listing and not self._retries.is_paused("list"):
            self._out.append(effects.ListRuntime())

    def _serve_network(self, now: float, now_ns: int) -> None:
        for output in self._network.take_outputs(now):
            if isinstance(output, task_messages.Connected):
                self._step_task(output.task_id, output, now, now_ns)
            else:
                self._out.append(output)

    def _serve_leases(self, now: float, now_ns: int) -> None:
        """Ask for leases, and pass their ends to the router."""
        request, asks = self._leases.ask_if_due(now)
        self._out += self._session.ask_for_leases(request) if request else ()
        self._out += asks
        self._leases.drop_unused(self._tasks.values())
        if self._network.leased.set_leases(self._leases.end_by_generation):
            self._wake_data_users(now, now_ns)

    def _permit_exit(self) -> None:
        """Let a restarting agent exit once no task needs it for a lease."""
        if self._awaits_exit and not self._leases.is_needed:
            self._awaits_exit = False
            emit = self._network.defer_effect if self._network.has_router else self._out.append
            emit(effects.RestartAnnounced())

    def _is_enforced(self, generation_id: str) -> bool:
        users = (one for one in self._tasks.values() if one.may_use({generation_id}))
        return all(self._network.leased.is_enforced(one) for one in users if one.needs_links)

    def _serve_data(self, now: float, now_ns: int) -> None:
        """Start the work on generations, copies and snapshots. Tell tasks what they may use."""
        generations, steps, machines = self._generations, self._steps, self._tasks.values()
        report = generations.report
        if self._found is not None:
            self._leases.note_enforced(self._is_enforced)
            busy_ids = steps.busy_ids | self._copies.busy_ids | self._snapshots.busy_ids
            self._out += generations.reconcile(machines, busy_ids)
            self._out += steps.start_steps(machines, generations, now)
            self._out += self._copies.reconcile(generations.active, now)
        self._out += self._snapshots.reconcile(generations.active, now, now_ns)
        has_news = self._volumes.changed or steps.changed or self._copies.changed
        if has_news or self._snapshots.changed or generations.report != report:
            self._set_description(self._description, now, now_ns)
        usable = self._find_usable(now)
        if usable != self._usable:
            self._usable.dataset_by_generation = usable.dataset_by_generation
            self._usable.obstacle_by_generation = usable.obstacle_by_generation
            self._usable.leased_ids = usable.leased_ids
            self._wake_data_users(now, now_ns)

    def _find_usable(self, now: float) -> UsableData:
        active, obstacles = self._generations.active, self._generations.obstacles
        if locked := self._steps.locked_ids | self._leases.list_lacking(now):
            active = {key: row for key, row in active.items() if key not in locked}
        return UsableData(active, obstacles, frozenset(self._leases.end_by_generation))

    def _wake_data_users(self, now: float, now_ns: int) -> None:
        for task_id in [machine.id for machine in self._tasks.values() if machine.task.volumes]:
            self._step_task(task_id, task_messages.Due(), now, now_ns)

    def _interrupt_tasks(self, now: float, now_ns: int) -> None:
        for task_id in self._shutdown.find_due(self._tasks.values(), now) if self._shutdown else ():
            self._step_task(task_id, task_messages.Interrupted(SHUT_DOWN), now, now_ns)

    def _admit_tasks(self, now: float, now_ns: int) -> None:
        if self._shutdown:
            return
        for task_id in self._writers.pop_free(self._tasks.values()):
            self._limits["start"].enter(task_id)
        for limit in self._limits.values():
            while (task_id := limit.admit_next()) is not None:
                self._step_task(task_id, task_messages.Admitted(), now, now_ns)

    def _warn_of(self, event: events.TaskEvent) -> None:
        """Log failures that will be retried, since the task's status won't show them."""
        match event:
            case (
                events.WaitFailed(task_id=task_id, error=error)
                | events.HealthFailed(task_id=task_id, error=error)
                | events.StopFailed(task_id=task_id, error=error)
                | events.RemoveFailed(task_id=task_id, error=error)
            ):
                self._out.append(
                    effects.Warn(f"Task {task_id}: {error.rstrip('.')}. Trying again.")
                )
            case _:
                pass

    def _flush_journal(self) -> None:
        if self._retries.is_paused("save"):
            return
        save = self._journal.next_save()
        if save is not None:
            self._generations.begin_save()
            self._out.append(save)

    def _save_failed(self, error: str, now: float) -> None:
        self._journal.abort_save()
        self._retries.note_failure("save", now)
        self._out.append(
            effects.Warn(f"The agent can't write its database ({error}). Tasks wait until it can.")
        )

    def _stop_all(self, now: float, now_ns: int) -> None:
        self._stopping_all = True
        self._has_all_assignments = True
        for task_id in list(self._tasks):
            self._step_task(task_id, task_messages.Withdrawn(), now, now_ns)
        self._remove_orphans(now, now_ns)
        self._assign_data(None, 0, now, now_ns)
        self._network.withdraw_services()

    def _stop_serving(self, now: float, now_ns: int) -> None:
        """Stop the tasks and close the ports, because other nodes run the services by now."""
        for machine in [machine for machine in self._tasks.values() if machine.may_run]:
            self._step_task(machine.id, task_messages.Interrupted(_NODE_REMOVED), now, now_ns)
        self._assign_data(None, 0, now, now_ns)
        self._network.apply_assignments(api.Assignments(routes=api.Routes(complete=True)))

    def _finish_stop_all(self, now: float) -> None:
        if self._shutdown:
            # A full disk is no reason to wait. The next boot's id shows what has ended the tasks.
            is_saving = not (self._journal.is_clean or self._retries.is_failing("save"))
            is_done = self._shutdown.is_done(self._tasks.values(), self._copies, self._leases, now)
            is_done &= not is_saving
        else:
            is_done = self._stopping_all and not self._tasks and self._journal.is_clean
        if not is_done or self._all_stopped or self._found is None:
            return
        self._all_stopped = True
        self._out += self._session.deregister()
        self._out.append(effects.AllStopped())


def _revision_key(task: api.Task) -> str:
    return f"{task.service_id}.{task.revision}"


def _managers_row(info: api.SessionInfo) -> bytes:
    """Serialise the list of managers for the agent's database."""
    return api.SessionInfo(managers=info.managers).SerializeToString(deterministic=True)
