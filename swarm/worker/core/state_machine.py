"""The agent: what is assigned against what is there, with the session and the tasks around it.

`AgentCore.handle` takes one event and returns what is to be done; it decides everything and does
nothing. `next_wakeup` says when it wants Wake.

After a start the order is: the database is loaded (the session begins), the runtime is listed, and
each task of the database is compared with its container. Containers that no task stands for are
removed only once a manager has sent complete assignments, as the database may be older than they.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from swarm import api
from swarm.worker.core import effects as do
from swarm.worker.core import events as ev
from swarm.worker.core import volumes
from swarm.worker.core.attachments import Attachments
from swarm.worker.core.dependencies import Dependencies
from swarm.worker.core.gate import ConcurrencyLimit
from swarm.worker.core.journal import Journal
from swarm.worker.core.outbox import Outbox
from swarm.worker.core.retries import Retries
from swarm.worker.core.run import NodeFacts
from swarm.worker.core.session import (
    AttachTo,
    Rng,
    Session,
    SessionOver,
    SessionRequest,
    SessionTimes,
    Subscribe,
    TakeAssignments,
    TakeDependencies,
    TakeImageDuties,
    TakeManagers,
    Unsubscribe,
)
from swarm.worker.core.subscriptions import Subscriptions
from swarm.worker.core.task import Phase, TaskStateMachine, TaskTimes
from swarm.worker.core.volumes import Volumes
from swarm.worker.core.wakeups import Wakeups
from swarm.worker.core.wishes import (
    AcquireLimit,
    Admitted,
    AgentRequest,
    Assigned,
    Compared,
    Due,
    ForgetTask,
    LimitName,
    ReleaseLimit,
    ReportStatus,
    SaveTask,
    TaskInput,
    TaskSaved,
    Withdrawn,
)
from swarm.worker.runtime.port import Found

# Kinds of rows in the database.
TASK = "task"
REVISION = "revision"
INGRESS = "ingress"
MANAGERS = "managers"  # one row: the SessionInfo last heard
POSITION = "position"  # one row: an Assignments with incarnation and revision alone


@dataclass(frozen=True, slots=True)
class AgentConfig:
    """`parallel_*`: how many tasks may do that at once, as many starts at a time hurt a node."""

    parallel_prepares: int = 4
    parallel_starts: int = 4
    parallel_removes: int = 4
    # Whether this node answers for the names of services (`network/stack_names.py`).
    names: bool = False
    session: SessionTimes = field(default_factory=SessionTimes)
    task: TaskTimes = field(default_factory=TaskTimes)


class AgentCore:
    def __init__(self, node_id: str, rng: Rng, config: AgentConfig | None = None) -> None:
        self._config = config or AgentConfig()
        self._node_id = node_id
        self._facts = NodeFacts(node_id, names=self._config.names)
        self._description = api.NodeDescription()
        self._session = Session(rng, self._config.session, Outbox())
        self._journal = Journal()
        self._volumes = Volumes(self._journal)
        self._dependencies = Dependencies()
        self._subscriptions = Subscriptions()
        self._attachments = Attachments()
        self._limits: Mapping[LimitName, ConcurrencyLimit] = {
            "prepare": ConcurrencyLimit(self._config.parallel_prepares),
            "start": ConcurrencyLimit(self._config.parallel_starts),
            "remove": ConcurrencyLimit(self._config.parallel_removes),
        }
        self._tasks: dict[str, TaskStateMachine] = {}
        # In the order of assignment: what is done must not depend on how strings are hashed.
        self._assigned: dict[str, None] = {}
        self._revisions: dict[str, api.ServiceRevision] = {}
        self._ingress: dict[str, api.IngressService] = {}
        self._found: dict[str, Found] | None = None  # until compared; None: not listed yet
        self._has_all_assignments = False
        self._stopping_all = False
        self._all_stopped = False
        self._retries = Retries(self._config.task.retry_min_s, self._config.task.retry_max_s)
        self._wakeups = Wakeups()
        self._out: list[do.Effect] = []

    @property
    def tasks(self) -> Mapping[str, TaskStateMachine]:
        """For looking at only."""
        return self._tasks

    @property
    def dependencies(self) -> Dependencies:
        """For looking at only."""
        return self._dependencies

    @property
    def connected(self) -> bool:
        """Has a manager answered in the session of now?"""
        return self._session.is_up

    @property
    def position(self) -> tuple[int, int]:
        """(incarnation, revision) of the assignments taken last."""
        return self._session.position

    @property
    def managers(self) -> list[str]:
        """HOST:PORT of all managers that are known."""
        return self._session.managers

    def next_wakeup(self) -> float | None:
        times = (
            self._session.next_wakeup(),
            self._wakeups.earliest(),
            self._retries.next_wakeup(),
            self._volumes.next_wakeup(),
        )
        return min((at for at in times if at is not None), default=None)

    def handle(self, event: ev.Event, now: float, now_ns: int) -> list[do.Effect]:
        """What is to be done now. `now`: monotonic seconds; `now_ns`: unix nanoseconds."""
        self._out = []
        self._dispatch_event(event, now, now_ns)
        self._out += self._volumes.handle(event, now)
        if self._volumes.changed:
            # Before any status of the task that has a new one: those are sent last.
            self._set_description(self._description, now, now_ns)
        self._wake_tasks(now, now_ns)
        self._admit_tasks(now, now_ns)
        self._flush_journal()
        self._finish_stop_all()
        self._serve_session(self._session.run_timers(now), now, now_ns)
        self._flush_journal()
        return self._out

    def _dispatch_event(self, event: ev.Event, now: float, now_ns: int) -> None:
        match event:
            case ev.Loaded():
                self._on_loaded(event, now)
            case ev.Saved(ticket=ticket):
                self._retries.note_success("save")
                for task_id in self._journal.finish_save(ticket):
                    self._step_task(task_id, TaskSaved(), now, now_ns)
            case ev.SaveFailed(ticket=ticket, error=error):
                self._save_failed(ticket, error, now)
            case ev.RuntimeListed(found=found):
                self._on_listed(found, now, now_ns)
            case ev.RuntimeListFailed(error=error):
                self._retries.note_failure("list", now)
                self._out.append(do.Warn(f"The runtime can't list its containers: {error}"))
            case ev.LogsEnded(subscription_id=subscription_id, task_id=task_id, error=error):
                self._subscriptions.finish_reading(subscription_id, task_id, error)
                self._end_subscriptions()
            case ev.StopAll():
                self._stop_all(now, now_ns)
            case ev.Deregister():
                self._out += self._session.deregister()
            case (
                ev.Wake()
                | ev.Received()
                | ev.SessionClosed()
                | ev.ManagersGiven()
                | ev.CertificateRenewed()
            ):
                self._serve_session(self._session.handle(event, now), now, now_ns)
            case ev.Described(description=description):
                self._facts = _node_facts(self._node_id, description, self._config.names)
                self._set_description(description, now, now_ns)
            case ev.VolumesListed() | ev.VolumesListFailed() | ev.VolumesRemoved():
                pass  # `handle` gives every event to the volumes
            case _:
                self._warn_of(event)
                self._step_task(event.task_id, event, now, now_ns)

    def _set_description(self, description: api.NodeDescription, now: float, now_ns: int) -> None:
        """Tell managers what the node says of itself, with the volumes that it has now."""
        self._description = api.NodeDescription()
        self._description.CopyFrom(description)
        del self._description.volumes[:]
        self._description.volumes.extend(self._volumes.known)
        self._volumes.changed = False
        self._serve_session(self._session.handle(ev.Described(self._description), now), now, now_ns)

    # --- starting

    def _on_loaded(self, loaded: ev.Loaded, now: float) -> None:
        known: list[str] = []
        self._description = loaded.description
        self._facts = _node_facts(self._node_id, loaded.description, self._config.names)
        tasks: list[api.Task] = []
        for row in loaded.rows:
            match row.kind:
                case "task":
                    tasks.append(api.Task.FromString(row.value))
                case "revision":
                    self._revisions[row.key] = api.ServiceRevision.FromString(row.value)
                case "ingress":
                    self._ingress[row.key] = api.IngressService.FromString(row.value)
                case "managers":
                    info = api.SessionInfo.FromString(row.value)
                    known = [manager.address for manager in info.managers]
                case "position":
                    position = api.Assignments.FromString(row.value)
                    self._session.position = (position.incarnation, position.revision)
                case volumes.REMOVED_SERVICE:
                    pass  # `handle` gives every event to the volumes
                case _:
                    self._out.append(do.Warn(f"the database has a row of unknown kind {row.kind}"))
        for task in tasks:
            self._load_task(task)
        self._session.begin(loaded, known, now)
        if self._ingress:
            self._out.append(do.UpdateIngress(True, list(self._ingress.values())))
        self._out.append(do.ListRuntime())

    def _load_task(self, task: api.Task) -> None:
        spec = self._spec_of(task)
        if spec is None:
            self._out.append(do.Warn(f"the database has task {task.id} without its spec"))
            return
        self._assigned[task.id] = None
        self._tasks[task.id] = self._new_machine(task, spec)
        self._session.put_status(task.id, task.status)

    def _new_machine(self, task: api.Task, spec: api.ServiceSpec | None) -> TaskStateMachine:
        return TaskStateMachine(task, spec, self._facts, self._config.task, self._dependencies)

    def _on_listed(self, found: Iterable[Found], now: float, now_ns: int) -> None:
        self._retries.note_success("list")
        if self._found is not None:
            return
        self._found = {container.task_id: container for container in found}
        for task_id in list(self._tasks):
            self._match_container(task_id, now, now_ns)
        if self._has_all_assignments:
            self._remove_orphans(now, now_ns)

    def _match_container(self, task_id: str, now: float, now_ns: int) -> None:
        if self._found is not None:
            self._step_task(task_id, Compared(self._found.pop(task_id, None)), now, now_ns)

    def _remove_orphans(self, now: float, now_ns: int) -> None:
        """Containers of ours that no task stands for."""
        for task_id in list(self._found or {}):
            stray = api.Task(id=task_id)
            self._tasks[task_id] = self._new_machine(stray, None)
            self._match_container(task_id, now, now_ns)

    # --- what the session says

    def _serve_session(
        self, wishes: Iterable[do.Effect | SessionRequest], now: float, now_ns: int
    ) -> None:
        for wish in wishes:
            match wish:
                case TakeAssignments(assignments):
                    self._apply_assignments(assignments, now, now_ns)
                case TakeDependencies(dependencies):
                    self._dependencies.stage_message(dependencies)
                case TakeImageDuties(duties):
                    self._out.append(do.KeepImages(list(duties.keep), list(duties.forget)))
                case TakeManagers(info):
                    self._journal.put(MANAGERS, "", _managers_row(info))
                case Subscribe(session, subscription):
                    self._subscribe_logs(session, subscription)
                case Unsubscribe(subscription_id):
                    self._out += self._subscriptions.remove(subscription_id)
                case AttachTo(session, request):
                    self._attachments.add(session, request)
                    self._attach_waiting(request.task_id)
                case do.Detach(attach_id):
                    self._attachments.remove(attach_id)
                    self._out.append(wish)
                case SessionOver():
                    self._attachments.clear()
                    self._dependencies.drop_staged()
                    self._out += self._subscriptions.clear()
                case _:
                    self._out.append(wish)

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
        self._volumes.services_removed(assignments.removed_service_ids, now)
        position = api.Assignments(
            incarnation=assignments.incarnation, revision=assignments.revision
        )
        self._journal.put(POSITION, "", position.SerializeToString())
        for task in assignments.tasks:
            self._take_task(task, now, now_ns, complete=assignments.complete)
        removed: Iterable[str] = assignments.removed_task_ids
        if assignments.complete:
            wanted = {task.id for task in assignments.tasks}
            removed = [task_id for task_id in self._assigned if task_id not in wanted]
        for task_id in removed:
            self._withdraw_task(task_id, now, now_ns)
        self._take_ingress(assignments)
        if assignments.complete:
            self._has_all_assignments = True
            self._remove_orphans(now, now_ns)
            self._drop_revisions(assignments)

    def _take_task(self, task: api.Task, now: float, now_ns: int, *, complete: bool) -> None:
        self._assigned[task.id] = None
        life = self._tasks.get(task.id)
        if life is None:
            life = self._new_machine(task, self._spec_of(task))
            life.served = True
            self._tasks[task.id] = life
            self._journal.put(TASK, task.id, life.row())
            self._match_container(task.id, now, now_ns)
            return
        if complete and task.status == life.status:
            self._session.forget_status(task.id)
        elif complete and task.status.state <= life.status.state:
            # A manager restored from a backup has lost what was acknowledged once.
            self._session.put_status(task.id, life.status)
        self._step_task(task.id, Assigned(task), now, now_ns)

    def _withdraw_task(self, task_id: str, now: float, now_ns: int) -> None:
        self._assigned.pop(task_id, None)
        self._session.forget_status(task_id)
        self._step_task(task_id, Withdrawn(), now, now_ns)

    def _put_revision(self, revision: api.ServiceRevision) -> None:
        """One with this number may be known from a cluster that was set back since."""
        key = f"{revision.service_id}.{revision.revision}"
        if self._revisions.get(key) != revision:
            self._revisions[key] = revision
            self._journal.put(REVISION, key, revision.SerializeToString())

    def _drop_revisions(self, assignments: api.Assignments) -> None:
        """Those no task here names; only now, as a session sends each of them once."""
        used = {_revision_key(life.task) for life in self._tasks.values()}
        used |= {f"{r.service_id}.{r.revision}" for r in assignments.revisions}
        for key in [key for key in self._revisions if key not in used]:
            del self._revisions[key]
            self._journal.delete(REVISION, key)

    def _spec_of(self, task: api.Task) -> api.ServiceSpec | None:
        revision = self._revisions.get(_revision_key(task))
        return revision.spec if revision is not None else None

    def _take_ingress(self, assignments: api.Assignments) -> None:
        if assignments.complete:
            kept = {service.service_id for service in assignments.ingress}
            for service_id in [key for key in self._ingress if key not in kept]:
                del self._ingress[service_id]
                self._journal.delete(INGRESS, service_id)
        for service in assignments.ingress:
            if not (service.ports or service.names):
                self._ingress.pop(service.service_id, None)
                self._journal.delete(INGRESS, service.service_id)
            elif self._ingress.get(service.service_id) != service:
                self._ingress[service.service_id] = service
                self._journal.put(INGRESS, service.service_id, service.SerializeToString())
        if assignments.complete or assignments.ingress:
            self._out.append(do.UpdateIngress(assignments.complete, list(assignments.ingress)))

    # --- logs, and who is attached

    def _subscribe_logs(self, session: int, subscription: api.LogSubscription) -> None:
        for task_id in self._subscriptions.add(session, subscription):
            life = self._tasks.get(task_id)
            if life is None:
                error = f"Task {task_id} is no longer on this node."
                self._subscriptions.skip_task(task_id, following=True, error=error)
            else:
                self._show_logs(life)
        self._end_subscriptions()

    def _show_logs(self, life: TaskStateMachine) -> None:
        if life.phase is Phase.UNKNOWN:
            return  # the agent has just started, and is about to hear of the container
        if life.has_output:
            self._out += self._subscriptions.start_reading(life.id)
        else:
            self._subscriptions.skip_task(life.id, following=not life.will_have_output)

    def _end_subscriptions(self) -> None:
        for subscription_id, error in self._subscriptions.pop_done():
            self._out += self._session.logs_done(subscription_id, error)

    def _attach_waiting(self, task_id: str) -> None:
        life = self._tasks.get(task_id)
        if life is not None and life.can_be_attached:
            self._out += self._attachments.started(task_id)

    # --- tasks

    def _step_task(self, task_id: str, event: TaskInput, now: float, now_ns: int) -> None:
        life = self._tasks.get(task_id)
        if life is None:
            return
        for wish in life.handle(event, now, now_ns):
            self._handle_request(life, wish)
        self._wakeups.set(task_id, life.next_wakeup() if task_id in self._tasks else None)
        if self._subscriptions.waits_for(task_id):
            self._show_logs(life)
            self._end_subscriptions()
        self._attach_waiting(task_id)

    def _handle_request(self, life: TaskStateMachine, wish: do.Effect | AgentRequest) -> None:
        match wish:
            case AcquireLimit(gate):
                self._limits[gate].enter(life.id)
            case ReleaseLimit(gate):
                self._limits[gate].leave(life.id)
            case SaveTask(wait):
                if life.id in self._assigned:
                    self._journal.put(TASK, life.id, life.row())
                if wait:
                    self._journal.add_waiter(life.id)
            case ReportStatus():
                if life.id in self._assigned:
                    self._session.put_status(life.id, life.status)
            case ForgetTask():
                self._forget_task(life.id)
            case _:
                self._out.append(wish)

    def _forget_task(self, task_id: str) -> None:
        del self._tasks[task_id]
        self._journal.delete(TASK, task_id)

    def _wake_tasks(self, now: float, now_ns: int) -> None:
        while (task_id := self._wakeups.pop_due(now)) is not None:
            self._step_task(task_id, Due(), now, now_ns)
        at = self._retries.next_wakeup()
        if at is None or at > now:
            return
        listing = self._retries.is_paused("list")
        self._retries.end_pauses(now)
        if listing and not self._retries.is_paused("list"):
            self._out.append(do.ListRuntime())

    def _admit_tasks(self, now: float, now_ns: int) -> None:
        for gate in self._limits.values():
            while (task_id := gate.admit_next()) is not None:
                self._step_task(task_id, Admitted(), now, now_ns)

    def _warn_of(self, event: ev.TaskEvent) -> None:
        """Failures that are only retried would be seen nowhere else."""
        match event:
            case (
                ev.WaitFailed(task_id=task_id, error=error)
                | ev.HealthFailed(task_id=task_id, error=error)
                | ev.StopFailed(task_id=task_id, error=error)
                | ev.RemoveFailed(task_id=task_id, error=error)
            ):
                self._out.append(do.Warn(f"Task {task_id}: {error.rstrip('.')}. Trying again."))
            case _:
                pass

    # --- the database

    def _flush_journal(self) -> None:
        if self._retries.is_paused("save"):
            return
        save = self._journal.next_save()
        if save is not None:
            self._out.append(save)

    def _save_failed(self, ticket: int, error: str, now: float) -> None:
        if self._journal.abort_save(ticket):
            self._retries.note_failure("save", now)
            self._out.append(
                do.Warn(f"The agent can't write its database ({error}). Tasks wait until it can.")
            )

    # --- the end

    def _stop_all(self, now: float, now_ns: int) -> None:
        self._stopping_all = True
        self._has_all_assignments = True
        for task_id in list(self._tasks):
            self._step_task(task_id, Withdrawn(), now, now_ns)
        self._remove_orphans(now, now_ns)
        self._ingress.clear()
        self._out.append(do.UpdateIngress(True, []))

    def _finish_stop_all(self) -> None:
        if not self._stopping_all or self._all_stopped or self._tasks or self._found is None:
            return
        if not self._journal.is_clean:
            return
        self._all_stopped = True
        self._out += self._session.deregister()
        self._out.append(do.AllStopped())


def _node_facts(node_id: str, description: api.NodeDescription, names: bool) -> NodeFacts:
    platform = description.platform
    return NodeFacts(node_id, description.hostname, platform.architecture, platform.os, names)


def _revision_key(task: api.Task) -> str:
    return f"{task.service_id}.{task.revision}"


def _managers_row(info: api.SessionInfo) -> bytes:
    """The managers alone: the rest is asked for again, and would change the row all the time."""
    return api.SessionInfo(managers=info.managers).SerializeToString(deterministic=True)
