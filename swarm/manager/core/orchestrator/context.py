"""The state that the orchestrators share during one reconciler pass."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from swarm import api
from swarm.manager.core.allocator.port_changes import with_serving_ports
from swarm.manager.core.allocator.revision import run_the_same
from swarm.manager.core.orchestrator.health.visits import has_ever_answered
from swarm.manager.core.orchestrator.updates.order import (
    list_inherited_ports,
    must_be_ready,
    why_stop_first,
)
from swarm.manager.core.orchestrator.work_queue import Slice, WorkQueue
from swarm.manager.core.quarantine import Guard, Quarantine
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.kept_files import continues
from swarm.manager.core.scheduler.overcommit import excess_tasks
from swarm.manager.core.scheduler.scheduler import Scheduler, outgoing_before
from swarm.manager.core.store import Draft, Ids
from swarm.model.messages import copy_with
from swarm.model.networks.domain_requests import list_sites
from swarm.model.services.containers import last_started
from swarm.model.services.modes import is_job
from swarm.model.services.restart import FailureStreak, backoff_ns
from swarm.model.services.settings import RESTART_MAX_DELAY
from swarm.model.services.tasks import SlotKey, is_interrupted
from swarm.model.services.updates import is_withheld, writes_data
from swarm.model.time.durations import NS_PER_SECOND

PENDING_MESSAGE = "pending task scheduling"
ORPHANED_MESSAGE = "its node was removed, or has been down for a day"
# Large services are scanned in batches of this many tasks or replicas. A batch takes about 3 ms.
SLICE = 500
# Without any delay, a node that reports every new task as interrupted could flood the log.
_INTERRUPTED_DELAY_MAX_NS = NS_PER_SECOND

_NO_FAILURES = FailureStreak()
_T = TypeVar("_T")


def in_slices(items: Iterable[_T]) -> Iterator[Sequence[_T]]:
    """Copy the items and split them into batches of at most `SLICE`."""
    all_ = list(items)
    return (all_[start : start + SLICE] for start in range(0, len(all_), SLICE))


@dataclass(slots=True)
class PassContext:
    """Collects a reconciler pass's uncommitted changes and reports them to the scheduler."""

    draft: Draft
    scheduler: Scheduler
    work_queue: WorkQueue[PassContext]
    ids: Ids
    # The monotonic time in seconds, and the Unix time.
    now: float
    now_ns: int
    quarantine: Quarantine
    # The number of changes made so far, used to keep each reconciler run short.
    changes: int = 0
    # A cache of the tasks to evict from overcommitted nodes, keyed by node id.
    _excess: dict[str, frozenset[str]] = field(default_factory=dict[str, "frozenset[str]"])
    # Caches whether two revisions of a service differ only in placement.
    _placement_only: dict[tuple[str, int, int], bool] = field(
        default_factory=dict[tuple[str, int, int], bool]
    )

    def to_monotonic(self, at_ns: int | None) -> float | None:
        """Convert a timer's Unix time, if it has one."""
        return None if at_ns is None else self.now + (at_ns - self.now_ns) / NS_PER_SECOND

    def guard_service(self, service_id: str) -> Guard:
        """Return a context manager that quarantines the service on an exception."""
        return self.quarantine.guard(api.TABLE_SERVICE, service_id)

    def target_revision(self, key: SlotKey) -> int:
        """Return the revision for a replica's new tasks.

        While an update is withheld from the replica, this is the stable revision. But a replica
        with data keeps the revision that started last, because an older program could damage
        newer files.
        """
        # Read the service again, because this pass may just have paused its update.
        service = self.draft.service(key.service_id)
        assert service is not None, "only an existing service gets tasks"
        if not (service.stable_revision and is_withheld(service, key.slot)):
            return service.task_revision
        last = last_started(self.draft.tasks_of_slot(*key))
        spec = self.draft.spec(service.id, last.revision) if last is not None else None
        if last is not None and spec is not None and (writes_data(spec) or last.status.data):
            return last.revision
        return service.stable_revision

    def create_task(
        self,
        service: api.Service,
        key: SlotKey,
        desired: api.TaskState.ValueType,
        start_after_ns: int,
        restarts_at_ns: list[int],
        by_update: bool = False,
        replaces: str = "",
        streak: FailureStreak = _NO_FAILURES,
        rebalances: bool = False,
    ) -> api.Task:
        """Create a pending task with the revision that `target_revision` returns.

        A global service's task has its node id set in advance, but still goes through scheduling.
        """
        if self.is_unstarted(service.id):
            desired = api.TASK_STATE_READY
        status = api.TaskStatus(
            state=api.TASK_STATE_PENDING, timestamp_ns=self.now_ns, message=PENDING_MESSAGE
        )
        task = api.Task(
            id=self.ids.new(),
            service_id=service.id,
            service_name=service.name,
            slot=key.slot,
            node_id=key.node_id,
            revision=self.target_revision(key),
            run=service.run.number,
            desired_state=desired,
            status=status,
            start_after_ns=start_after_ns,
            restarts_at_ns=restarts_at_ns,
            by_update=by_update,
            replaces=replaces,
            rebalances=rebalances,
            failures=streak.failures,
            failing_since_ns=streak.since_ns,
        )
        if service.domain_names and (urls := list_sites(self.draft.current_spec(service.id))):
            task.site_has_answered = has_ever_answered(self.draft, service, urls)
        task.inherited_ports.extend(list_inherited_ports(self.draft, task))
        old = outgoing_before(self.draft, task)
        if old is not None and not continues(self.draft, old, task.revision):
            task.starts_first = not why_stop_first(self.draft, service, old, status)
        task.must_be_ready = desired == api.TASK_STATE_RUNNING and must_be_ready(self.draft, task)
        self.changes += 1
        self.draft.create(task)
        self.scheduler.task_changed(task, self.draft)
        return task

    def set_desired(
        self, task: api.Task, state: api.TaskState.ValueType, evicted: str = ""
    ) -> None:
        """Set a task's desired state. `evicted` is the reason for an eviction, if any."""
        self.replace_task(copy_with(task, desired_state=state, evicted=evicted, outgoing=False))

    def start_task(self, task: api.Task, *, starts_first: bool) -> None:
        """Let a task start that was held at READY."""
        started = copy_with(task, desired_state=api.TASK_STATE_RUNNING, starts_first=starts_first)
        started.must_be_ready = must_be_ready(self.draft, task)
        self.replace_task(started)

    def orphan_task(self, task: api.Task) -> None:
        """Mark a task as ORPHANED, because its node will never report a final state."""
        changed = copy_with(task, desired_state=api.TASK_STATE_SHUTDOWN, outgoing=False)
        changed.status.state = api.TASK_STATE_ORPHANED
        changed.status.timestamp_ns = self.now_ns
        changed.status.message = ORPHANED_MESSAGE
        self.replace_task(changed)

    def set_revision(self, task: api.Task, revision: int) -> api.Task:
        """Move a task to an equivalent revision of its service's spec, without restarting it."""
        changed = copy_with(task, revision=revision)
        self.replace_task(changed)
        return changed

    def set_outgoing(self, task: api.Task, *, outgoing: bool) -> api.Task:
        """Set whether the task runs only until its successor is prepared."""
        changed = copy_with(task, outgoing=outgoing)
        self.replace_task(changed)
        return changed

    def set_stranded_id(self, task: api.Task, stranded_id: str) -> None:
        """Set which task on a down node an unassigned task replaces, and have it scheduled."""
        if task.stranded_id != stranded_id:
            self.replace_task(copy_with(task, stranded_id=stranded_id))
        elif stranded_id:
            # The scheduler has dropped the task if the node was up for a moment.
            self.scheduler.task_changed(task, self.draft)

    def delete_task(self, task: api.Task) -> None:
        self.changes += 1
        self.draft.delete(api.TABLE_TASK, task.id)
        self.scheduler.task_removed(task)

    def replace_service(self, service: api.Service) -> None:
        self.changes += 1
        self.draft.replace(with_serving_ports(self.draft, service))

    def create_revision(self, row: api.ServiceRevision) -> None:
        self.changes += 1
        self.draft.create(row)

    def is_unstarted(self, service_id: str) -> bool:
        """Return True if the service's tasks may be prepared, but not started yet."""
        return self.draft.current_spec(service_id).unstarted

    def restart_policy(self, task: api.Task) -> api.RestartPolicy:
        spec = self.draft.spec(task.service_id, task.revision)
        if spec is None:
            return api.RestartPolicy()
        policy = spec.task.restart
        if is_job(spec) and policy.condition == api.RESTART_CONDITION_ANY:
            # A job never restarts a completed task (SwarmKit's restart.go).
            return copy_with(policy, condition=api.RESTART_CONDITION_ON_FAILURE)
        return policy

    def restart_delay_ns(self, service: api.Service, task: api.Task, failures: int) -> int:
        """Return the delay before an ended task is replaced, after this many failures in a row."""
        spec = self.draft.spec(service.id, service.revision) or api.ServiceSpec()
        delay_ns = backoff_ns(self.restart_policy(task), failures, RESTART_MAX_DELAY.value_in(spec))
        return min(delay_ns, _INTERRUPTED_DELAY_MAX_NS) if is_interrupted(task) else delay_ns

    def demand(self, service_id: str, revision: int) -> Demand:
        """Return the placement constraints and resource reservations of a service revision."""
        return self.scheduler.nodes.demand(self.draft, service_id, revision)

    def only_placement_differs(self, service: api.Service, task: api.Task) -> bool:
        """Return True if the task's spec differs from the service's only in placement."""
        key = (service.id, task.revision, service.task_revision)
        if key not in self._placement_only:
            of_task = self.draft.spec(service.id, task.revision)
            wanted = self.draft.spec(service.id, service.task_revision)
            self._placement_only[key] = (
                of_task is not None and wanted is not None and run_the_same(of_task, wanted)
            )
        return self._placement_only[key]

    def is_in_excess(self, task: api.Task) -> bool:
        """Return True if the task must be evicted because its node is overcommitted."""
        node_id = task.node_id
        if node_id not in self._excess:
            self._excess[node_id] = excess_tasks(self.draft, self.scheduler.nodes, node_id)
        return task.id in self._excess[node_id]

    def node_of(self, task: api.Task) -> api.Node | None:
        return self.draft.node(task.node_id) if task.node_id else None

    def replace_task(self, task: api.Task) -> None:
        self.changes += 1
        self.draft.replace(task)
        self.scheduler.task_changed(task, self.draft)


# A plan is a generator that incrementally compares a service's tasks with its spec. The caller
# resumes it by sending the current PassContext.
Plan = Generator[Slice, PassContext, None]
