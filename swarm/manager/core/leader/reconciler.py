"""The leader's control loop, which reacts to store changes by proposing further changes.

Each pass checks node liveness and Raft membership, then creates, schedules and deletes tasks. A
pass does a limited amount of work, so that it never blocks the event loop. The next pass starts
only after the previous one's proposals are applied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice

from swarm import api
from swarm.manager.core.cluster.ca_rotation import CaRotation
from swarm.manager.core.cluster.feature_level import FeatureLevel
from swarm.manager.core.cluster.roles import Membership, ProposeConfChange, TransferLeadership
from swarm.manager.core.consensus.raft import Status
from swarm.manager.core.datasets.sole_writers import list_next_writers
from swarm.manager.core.dispatcher.liveness import Liveness
from swarm.manager.core.dispatcher.node_rows import NodeRows
from swarm.manager.core.leader.data_rollbacks import DataRollbacks
from swarm.manager.core.leader.release_recorder import ReleaseRecorder
from swarm.manager.core.leader.site_checker import SiteChecker
from swarm.manager.core.leader.suspension import Suspension
from swarm.manager.core.orchestrator.autoscale import Autoscaler, TasksByService
from swarm.manager.core.orchestrator.containers.connections import Connector
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller, Stage
from swarm.manager.core.orchestrator.dataset_recorder import Recorder
from swarm.manager.core.orchestrator.global_ import slot_on
from swarm.manager.core.orchestrator.images.image_placement import ImagePlacement
from swarm.manager.core.orchestrator.images.pulled_images import PulledImagePlacement
from swarm.manager.core.orchestrator.images.replaced_images import ReplacedImages
from swarm.manager.core.orchestrator.jobs.schedule import Schedules
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.nodes.drain import Drains
from swarm.manager.core.orchestrator.nodes.eviction import Eviction, find_reasons
from swarm.manager.core.orchestrator.nodes.rebalance import Rebalancer
from swarm.manager.core.orchestrator.reaper import prune_logins, prune_releases, prune_revisions
from swarm.manager.core.orchestrator.services import (
    clear_slot,
    plan_service,
    reconcile_slot,
    unblock_if_ready,
)
from swarm.manager.core.orchestrator.updates.update import Rollouts
from swarm.manager.core.orchestrator.updates.update_status import (
    canary_changed,
    was_paused,
    was_resumed,
)
from swarm.manager.core.orchestrator.work_queue import Intent, WorkQueue
from swarm.manager.core.quarantine import Failure, Quarantine, subject_of
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import Draft, Ids, Store, StoreChange, StoreObject, View
from swarm.manager.core.store.grouping import BATCH_CHANGES_MAX
from swarm.manager.core.store.image_names import find_revisions
from swarm.manager.core.store.kinds import KIND_BY_TABLE, Row
from swarm.manager.core.store.objects import unwrap
from swarm.manager.core.store.reverse_index import ReverseIndex
from swarm.manager.core.transfers.release_snapshots import ReleaseSnapshots
from swarm.manager.core.transfers.standby_keeper import StandbyKeeper
from swarm.manager.core.transfers.work_queue import TransferQueue
from swarm.model.calls.rate_limit import RateLimit
from swarm.model.cluster.scale import Scale
from swarm.model.limits import DEREGISTRATIONS_PER_NODE, DESCRIPTIONS_PER_NODE
from swarm.model.services.modes import is_per_node
from swarm.model.services.sites import Visit
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal, slot_key
from swarm.model.services.updates import in_progress
from swarm.model.snapshots import holds_release
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.timers import Wakeups
from swarm.model.transfers import is_locking

# Checking a healthy replica takes about a tenth of the time needed to repair a broken one.
CHECKS_PER_REPAIR = 10
# If the wall clock and the monotonic clock diverge by this much, assume that someone changed the
# system time.
CLOCK_STEP_NS = NS_PER_SECOND


@dataclass(frozen=True, slots=True)
class Budget:
    """Limits that keep one reconciler pass to about 10 ms."""

    # A reconciler pass ends after making about this many changes or checking this many replicas.
    changes: int = 150
    slots: int = 150
    # A pass ends after this many exceptions, because each one causes a scan of all nodes.
    failures: int = 20
    # A new leader loads existing nodes, services and tasks in batches of this size.
    counted: int = 2_000
    # The maximum number of changes per Raft log entry. A transaction is never split.
    entry_changes: int = BATCH_CHANGES_MAX


@dataclass(slots=True)
class ReconcilerOutput:
    """The actions that result from one call to the reconciler."""

    # Each inner list becomes one log entry that is valid only in the current term. The caller must
    # propose them in order and call `Reconciler.proposal_done` for each.
    proposals: list[list[api.Transaction]] = field(default_factory=list[list[api.Transaction]])
    membership: ProposeConfChange | TransferLeadership | None = None
    # Messages for the manager's log.
    notices: list[str] = field(default_factory=list[str])
    # Objects that were put in quarantine.
    failures: list[Failure] = field(default_factory=list[Failure])
    # The caller measures these tasks, and passes the result to `Autoscaler.record_usages`.
    to_measure: TasksByService = field(default_factory=dict[str, Sequence[api.Task]])
    # The caller performs these, and passes each result to `Reconciler.record_answers`.
    visits: list[Visit] = field(default_factory=list[Visit])
    # The monotonic time at which to call `handle` again, even if the store hasn't changed.
    next_wakeup: float | None = None


class Reconciler:
    """Moves the cluster towards its desired state.

    It runs only on the leader.
    Call `start` once the first entry of the term is applied. Then call `handle` with the changes of
    every applied entry, and whenever `next_wakeup` is reached. `raft_status` is called only for
    membership decisions. Without `autopilot`, it starts nothing that only the time or the load
    causes. A dry run needs that, because it skips through time.
    """

    def __init__(
        self,
        ids: Ids,
        raft_status: Callable[[], Status],
        budget: Budget | None = None,
        scale: Scale | None = None,
        *,
        autopilot: bool = True,
    ) -> None:
        self._ids = ids
        self._raft_status = raft_status
        self._budget = budget or Budget()
        self._scale = scale or Scale()
        self._quarantine = Quarantine()
        self._scheduler = Scheduler(self._quarantine, self._scale, awaits_snapshots=autopilot)
        self.liveness = Liveness(self._quarantine, self._scale)
        self._work_queue = WorkQueue[PassContext]()
        self._rollouts = Rollouts(autopilot=autopilot)
        self._drains = Drains()
        self.autoscaler = Autoscaler()
        self._sites = SiteChecker()
        self._releases = ReleaseRecorder(self._sites)
        # The controllers of a stage run in this order.
        self._controllers: dict[Controller, Stage] = {
            ImagePlacement(self._quarantine): Stage.BEFORE_ORCHESTRATORS,
            # A task's data must be on record before the task is replaced.
            Recorder(): Stage.BEFORE_ORCHESTRATORS,
            Connector(): Stage.BEFORE_ORCHESTRATORS,
        }
        if autopilot:
            self._controllers |= {
                # The orchestrators must see a new run or count only once it is committed.
                Schedules(): Stage.AFTER_ORCHESTRATORS,
                self.autoscaler: Stage.AFTER_ORCHESTRATORS,
                # It moves tasks only if the steps before it had nothing to do.
                Rebalancer(): Stage.AFTER_ORCHESTRATORS,
                # The scheduler must see a transfer's hold end only once that is committed.
                TransferQueue(): Stage.AFTER_SCHEDULER,
                DataRollbacks(): Stage.AFTER_SCHEDULER,
                ReleaseSnapshots(): Stage.AFTER_SCHEDULER,
                StandbyKeeper(self.liveness.was_alive_since): Stage.AFTER_SCHEDULER,
                PulledImagePlacement(): Stage.AFTER_SCHEDULER,
                ReplacedImages(): Stage.AFTER_SCHEDULER,
                CaRotation(): Stage.AFTER_SCHEDULER,
                FeatureLevel(): Stage.AFTER_SCHEDULER,
                self._releases: Stage.AFTER_SCHEDULER,
                self._sites: Stage.AFTER_SCHEDULER,
            }
        self._suspension = Suspension(
            self._quarantine, self._work_queue, self._scheduler, self._rollouts, self._drains
        )
        self._membership = Membership(self._quarantine)
        self._node_rows = NodeRows(self._quarantine)
        self._descriptions = RateLimit(DESCRIPTIONS_PER_NODE)
        self._deregistrations = RateLimit(DEREGISTRATIONS_PER_NODE)
        self._global_services: dict[str, None] = {}
        # Maps each service that is blocked by `depends_on` to the names of its dependencies.
        self._dependents = ReverseIndex[str]()
        # The waiting services whose dependencies have changed since the last pass.
        self._maybe_ready: dict[str, None] = {}
        self._prune: dict[str, None] = {}
        # The monotonic time of the next Raft membership check. -inf means immediately.
        self._members_at: float | None = None
        # Says when the tasks of each down node become orphaned.
        self._orphans = Wakeups[str, int]()
        # The remaining steps in which a new leader loads the store's rows.
        self._loading: Iterator[None] | None = None
        # Wall time minus monotonic time at the last check, used to detect clock jumps.
        self._clock_ahead_ns: int | None = None
        self._in_flight = 0
        # The uncommitted action for each replica, kept so that it can be retried.
        self._tried: dict[SlotKey, Intent] = {}

    def start(self, view: Store, now: float) -> None:
        """Build the reconciler's state from the store at the start of a term.

        Pending work comes from the store's indexes. A large cluster's rows are loaded in batches
        during the first calls to `handle`.
        """
        self.liveness.start(view, now)
        for controller in self._controllers:
            controller.start(view)
        self._members_at = float("-inf")
        self._loading = self._load_rows(view, now)
        self._load_batch()

    def _load_batch(self) -> bool:
        """Load the next rows after an election. Return True if more may be left."""
        steps = islice(self._loading or (), self._budget.counted)
        if sum(1 for _ in steps) < self._budget.counted:
            self._loading = None
        return self._loading is not None

    def _load_rows(self, view: Store, now: float) -> Iterator[None]:
        """Load the nodes, the services and then the tasks. Yield after each of them."""
        for node in _current_rows(view, api.Node):
            self._load_node(node, view, now)
            yield
        for service in _current_rows(view, api.Service):
            with self._quarantine.guard(api.TABLE_SERVICE, service.id):
                self._load_service(service, view, now)
            yield
        self._work_queue.add_dirty(view)
        for service_id in self._dependents.values_by_id:
            self._work_queue.add_service(service_id)
        for node in view.nodes_not_ready():
            self._queue_node_slots(node.id, view)
        self._prune.update(dict.fromkeys(view.services_to_prune()))
        for task in _current_rows(view, api.Task):
            with self._quarantine.guard(api.TABLE_SERVICE, task.service_id):
                self._load_task(task, view, now)
            yield
        for info in self._scheduler.nodes:
            with self._quarantine.guard(api.TABLE_NODE, info.node.id):
                if info.is_overcommitted or info.is_blocked:
                    self._queue_node_slots(info.node.id, view)

    def _load_node(self, node: api.Node, view: View, now: float) -> None:
        self._membership.node_changed(node.id, node)
        with self._quarantine.guard(api.TABLE_NODE, node.id):
            self._scheduler.nodes.put_node(node, (), view)
            self._orphans.set(node.id, node_rules.orphaned_at_ns(node))
            for controller in self._controllers:
                controller.load_row(node, view, now)
            self._quarantine.retry_marked(node)

    def _load_service(self, service: api.Service, view: View, now: float) -> None:
        self._index_service(service.id, view)
        for controller in self._controllers:
            controller.load_row(service, view, now)
        if service.HasField("pending"):
            self._scheduler.reason_changed(service.id)
        spec = view.spec(service.id, service.revision)
        if service.transition or (spec is not None and spec.HasField("remove_after_ns")):
            self._work_queue.add_service(service.id)
        if self._quarantine.retry_marked(service):
            self._work_queue.add_service(service.id)

    def record_heartbeat(self, heartbeat: api.NodeHeartbeat, now: float) -> None:
        """Record an agent's heartbeat in constant time.

        A node description that exceeds the rate limit is ignored. Its sender repeats it later.
        """
        with self._quarantine.guard(api.TABLE_NODE, heartbeat.node_id):
            at = now - heartbeat.age_ns / 1e9
            describes = heartbeat.HasField("description") or heartbeat.address
            if describes and self._descriptions.allows(heartbeat.node_id, now):
                self._node_rows.record_heartbeat(heartbeat)
            if heartbeat.goodbye and self._deregistrations.allows(heartbeat.node_id, now):
                self.liveness.deregister_node(heartbeat.node_id, at)
            elif heartbeat.restarting:
                self.liveness.record_restart(heartbeat.node_id, at, heartbeat.session_id)
            else:
                self.liveness.record_heartbeat(heartbeat.node_id, at, heartbeat.session_id)

    def record_answers(self, service_id: str, answers: Sequence[api.SiteAnswer]) -> None:
        """Record the result of a visit to the service's sites."""
        self._sites.record_answers(service_id, answers)
        self._releases.mark_service(service_id)

    def quarantine_objects(self, failures: Sequence[Failure]) -> None:
        """Quarantine objects that raised exceptions outside the reconciler."""
        for failure in failures:
            self._quarantine.add_failure(failure.row, failure.error)

    def reserved_resources(self, node_id: str) -> api.Resources | None:
        """Return the CPUs and memory that the node's tasks have reserved.

        Return None if the node is in quarantine, or if a new leader is still counting the tasks.
        """
        info = self._scheduler.nodes.get(node_id)
        if info is None or self._loading is not None:
            return None
        capacity = info.node.description.resources
        return api.Resources(
            nano_cpus=capacity.nano_cpus - info.free_nano_cpus,
            memory_bytes=capacity.memory_bytes - info.free_memory_bytes,
        )

    def extend_deadlines(self, seconds: float) -> None:
        """Extend all heartbeat deadlines after this manager has stalled."""
        self.liveness.extend_deadlines(seconds)

    def proposal_done(
        self,
        transactions: Sequence[api.Transaction],
        results: Sequence[api.Result] | None,
        view: View,
    ) -> None:
        """Record the outcome of a Raft proposal, and retry the work of any rejected transaction.

        `results` is None if the proposal was dropped. Call this before passing the proposal's
        changes to `handle`.
        """
        self._in_flight -= 1
        for number, transaction in enumerate(transactions):
            if results is None or results[number].code != api.RESULT_OK:
                self._scheduler.retry_shortages()
                for row in _touched_rows(transaction):
                    with self._quarantine.guard(*subject_of(row)):
                        self._requeue_row(row, view)

    def conf_change_done(self) -> None:
        """Recheck Raft membership after a change was applied, rejected or dropped."""
        self._membership.conf_change_done()
        self._members_at = float("-inf")

    def handle(
        self, changes: Sequence[StoreChange], view: Store, now: float, now_ns: int
    ) -> ReconcilerOutput:
        """Process store changes, then reconcile unless a Raft proposal is still in flight."""
        self._detect_clock_step(now, now_ns)
        for change in changes:
            self._ingest_change(change, view, now)
        output = ReconcilerOutput()
        if self._loading is not None and self._load_batch():
            output.next_wakeup = now
            return output
        if view.cluster() is None:
            return output  # The cluster hasn't been initialized yet.
        ctx = PassContext(
            Draft(view), self._scheduler, self._work_queue, self._ids, now, now_ns, self._quarantine
        )
        if not self._in_flight:
            self._run_pass(ctx, output)
        if self._quarantine.failure_count:
            output.failures += self._suspension.isolate_failed(Draft(view), now_ns)
        output.next_wakeup = self._next_wakeup(ctx)
        return output

    def _detect_clock_step(self, now: float, now_ns: int) -> None:
        """Shift all timers if the wall clock has jumped.

        Otherwise, setting the clock back by an hour would delay every timer by an hour.
        """
        ahead_ns = now_ns - int(now * 1e9)
        if self._clock_ahead_ns is not None:
            by_ns = ahead_ns - self._clock_ahead_ns
            if abs(by_ns) > CLOCK_STEP_NS:
                self._work_queue.shift_timers(by_ns)
                self._rollouts.shift_timers(by_ns)
                for controller in self._controllers:
                    controller.clock_stepped()
        self._clock_ahead_ns = ahead_ns

    def _ingest_change(self, change: StoreChange, view: Store, now: float) -> None:
        row = change.row
        subject = subject_of(change.row)
        is_lifted = self._quarantine.lift_if_changed(change)
        with self._quarantine.guard(*subject) as attempt:
            self.liveness.apply_changes((change,), view, now)
            for controller in self._controllers:
                controller.ingest_change(change, view, now)
            self._dispatch_change(change, view)
            if is_lifted and isinstance(row, api.Service):
                self._suspension.resume_service(row.id, view)
            elif isinstance(row, api.Node) and (is_lifted or change.new is None):
                self._suspension.resume_services_of_node(row.id, view)
        if attempt.failed and subject[0] == api.TABLE_SERVICE:
            # Queue the service for cleanup despite the exception, in case it was removed.
            self._prune[subject[1]] = None
            if isinstance(row, api.Task):
                self._work_queue.add_slot(slot_key(row))
        elif attempt.failed and subject[0] == api.TABLE_NODE:
            # Check the node's tasks despite the exception, since they must be replaced if the node
            # is down.
            self._queue_node_slots(subject[1], view)

    def _dispatch_change(self, change: StoreChange, view: Store) -> None:
        old, row, removed = change.old, change.row, change.new is None
        self._scheduler.watch_addresses(change)
        if isinstance(row, api.Task) and removed:
            self._task_removed(row, view)
        elif isinstance(row, api.Task):
            self._task_changed(old if isinstance(old, api.Task) else None, row, view)
        elif isinstance(row, api.Node):
            self._node_changed(row.id, None if removed else row, view)
        elif isinstance(row, api.Service):
            before = old if isinstance(old, api.Service) and not removed else None
            self._service_changed(before, row, view)
        elif isinstance(row, api.Image):
            self._image_changed(change, view)
        elif isinstance(row, api.Dataset):
            self._dataset_changed(change, view)
        elif isinstance(row, api.Transfer):
            self._transfer_changed(old if isinstance(old, api.Transfer) else row, row, view)
        elif isinstance(row, api.ServiceRevision) and removed:
            self._scheduler.forget_revision(row.service_id, row.revision)
        elif isinstance(row, api.Release) and removed:
            self._queue_released(row)
        elif isinstance(row, api.Member):
            self.conf_change_done()
        elif isinstance(row, api.Cluster):
            for key in view.slots_over_history():
                self._work_queue.add_slot(key)

    def _image_changed(self, change: StoreChange, view: View) -> None:
        """Check the placement of the services that have gained or lost this image."""
        before, after = (
            {row.id, *row.names} if isinstance(row, api.Image) else set[str]()
            for row in (change.old, change.new)
        )
        for key in sorted(before ^ after):
            for row in find_revisions(view, key):
                self._scheduler.image_changed(row.service_id, row.revision)
                self._work_queue.add_service(row.service_id)

    def _dataset_changed(self, change: StoreChange, view: View) -> None:
        """Place the tasks that wait for data, and check those whose volumes may be outdated."""
        self._scheduler.retry_tasks_with_data()
        old, new = (
            one if isinstance(one, api.Dataset) else api.Dataset()
            for one in (change.old, change.new)
        )
        if holds_release(old) and old.release_snapshot != new.release_snapshot:
            self._scheduler.retry_stack(old.owner.name, view)
        before, after = (
            (one.node_id, one.generation.id, bool(one.forks), [v.name for v in one.volumes])
            for one in (old, new)
        )
        for node_id in sorted({old.node_id, new.node_id} - {""}) if before != after else ():
            for task in view.tasks_of_node(node_id):
                if task.volumes:
                    self._work_queue.add_slot(slot_key(task))

    def _transfer_changed(self, old: api.Transfer, new: api.Transfer, view: View) -> None:
        """Evict tasks when a transfer begins to hold their volumes, and place them when it ends."""
        self._scheduler.retry_tasks_with_data()
        if new.node_id and is_locking(old) != is_locking(new):
            self._scheduler.node_changed(new.node_id, view)
            self._queue_node_slots(new.node_id, view)
        if new.HasField("rollback") and is_locking(old) != is_locking(new):
            self._scheduler.retry_stack(new.owner.name, view)
            for service in view.services_of_stack(new.owner.name):
                for task in view.tasks_of_service(service.id):
                    self._work_queue.add_slot(slot_key(task))

    def _task_removed(self, task: api.Task, view: View) -> None:
        self._scheduler.task_removed(task)
        self._work_queue.cancel_wait(task.id)
        self._work_queue.add_slot(slot_key(task))
        self._queue_next_writers(task, view)
        self._mark_prunable(task, view)
        self._queue_dependents(task.service_name)

    def _task_changed(self, old: api.Task | None, new: api.Task, view: View) -> None:
        self._scheduler.task_changed(new, view)
        if old is not None and old.revision != new.revision:
            self._mark_prunable(old, view)
            self._work_queue.add_slot(slot_key(new))  # The task may now be a running canary.
        is_placed = old is None or (old.node_id, old.volumes) != (new.node_id, new.volumes)
        if is_placed and not self._still_fits(new, view):
            self._work_queue.add_slot(slot_key(new))
        if old is None:
            return
        if old.desired_state != new.desired_state:
            self._work_queue.add_slot(slot_key(new))
            self._queue_dependents(new.service_name)
        elif old.status.state != new.status.state and new.status.state >= api.TASK_STATE_RUNNING:
            if is_terminal(new):
                self._scheduler.nodes.record_failure(new)
                self._work_queue.cancel_wait(new.id)
                self._queue_next_writers(new, view)
            self._work_queue.add_slot(slot_key(new))
            self._queue_dependents(new.service_name)
        elif old.status.state != new.status.state == new.desired_state == api.TASK_STATE_READY:
            self._work_queue.add_slot(slot_key(new))  # An outgoing task may be waiting for this.
        elif old.status.container.health != new.status.container.health:
            # A container with a health check has started when it first reports its health.
            self._work_queue.add_slot(slot_key(new))
            self._queue_dependents(new.service_name)

    def _still_fits(self, task: api.Task, view: View) -> bool:
        """Return True if the task should run and its assigned node, if any, is still suitable."""
        if task.desired_state != api.TASK_STATE_RUNNING:
            return False
        if not task.node_id:
            return True
        nodes = self._scheduler.nodes
        return nodes.get(task.node_id) is not None and not any(find_reasons(view, nodes, task))

    def _mark_prunable(self, task: api.Task, view: View) -> None:
        if not view.revision_uses(task.service_id, task.revision):
            self._scheduler.forget_revision(task.service_id, task.revision)
            self._prune[task.service_id] = None
        elif view.service(task.service_id) is None:
            self._prune[task.service_id] = None

    def _queue_released(self, release: api.Release) -> None:
        """Queue a check of which revisions of the release's services are still needed."""
        self._prune.update(dict.fromkeys(entry.service_id for entry in release.services))

    def _node_changed(self, node_id: str, new: api.Node | None, view: View) -> None:
        if self._membership.node_changed(node_id, new):
            self._members_at = float("-inf")
        if new is None:
            self._node_rows.forget_node(node_id)
            self._descriptions.forget_node(node_id)
            self._deregistrations.forget_node(node_id)
        self._orphans.set(node_id, node_rules.orphaned_at_ns(new))
        self._scheduler.node_changed(node_id, view)
        self._queue_node_slots(node_id, view)

    def _service_changed(self, old: api.Service | None, new: api.Service, view: Store) -> None:
        """Queue the work caused by a service change. `old` is None on creation or removal."""
        service_id = new.id
        self._index_service(service_id, view)
        self._queue_dependents(new.name)
        if (
            old is None
            or old.revision != new.revision
            or old.run != new.run
            or old.scaled_replicas != new.scaled_replicas
            or old.stable_replicas != new.stable_replicas
            or old.held != new.held
            or old.held_since_version != new.held_since_version
            or old.transition != new.transition
            or was_resumed(old, new)
            or was_paused(old, new)
            or canary_changed(old, new)
        ):
            self._work_queue.add_service(service_id)
            self._prune[service_id] = None
            self._scheduler.reason_changed(service_id)
            self._scheduler.retry_tasks_with_data()
        elif in_progress(old) and not in_progress(new):
            # The update has ended, so the old tasks kept to track its progress can be deleted.
            for key in view.slots_over_history():
                if key.service_id == service_id:
                    self._work_queue.add_slot(key)

    def _index_service(self, service_id: str, view: View) -> None:
        service, spec = view.service(service_id), view.current_spec(service_id)
        if service is not None and service.held:
            self._dependents.set_values(service_id, (d.service_name for d in spec.depends_on))
        else:
            self._dependents.remove_id(service_id)
        if is_per_node(spec):
            self._global_services[service_id] = None
        else:
            self._global_services.pop(service_id, None)

    def _queue_dependents(self, service_name: str) -> None:
        self._maybe_ready.update(dict.fromkeys(self._dependents.ids_with(service_name)))

    def _queue_next_writers(self, task: api.Task, view: View) -> None:
        with self._quarantine.guard(api.TABLE_SERVICE, task.service_id):
            for key in list_next_writers(view, task):
                self._work_queue.add_slot(key)

    def _queue_node_slots(self, node_id: str, view: View) -> None:
        """Queue a check of every replica on the node, including one for each global service."""
        for task in view.tasks_of_node(node_id):
            self._work_queue.add_slot(slot_key(task))
            if not is_desired_running(task):
                self._queue_next_writers(task, view)
        for service_id in self._global_services:
            self._work_queue.add_slot(slot_on(service_id, node_id))

    def _load_task(self, task: api.Task, view: View, now: float) -> None:
        self._scheduler.task_changed(task, view)
        for controller in self._controllers:
            controller.load_row(task, view, now)
        if is_terminal(task):
            self._scheduler.nodes.record_failure(task)
        elif task.node_id:
            # Recheck the task's node, in case the previous leader died before evicting the task.
            # `_load_rows` queues whole nodes for the ignored kinds.
            ignored = (Eviction.NODE_DOWN, Eviction.NODE_BLOCKED, Eviction.NODE_OVERCOMMITTED)
            reasons = find_reasons(view, self._scheduler.nodes, task)
            if any(kind not in ignored for kind, _ in reasons):
                self._work_queue.add_slot(slot_key(task))

    def _requeue_row(self, written: StoreObject, view: View) -> None:
        stored = view.get(type(written), written.id)
        row = stored or written
        for controller in self._controllers:
            controller.retry_row(row, view)
        if isinstance(row, api.Task) and isinstance(written, api.Task):
            self._work_queue.cancel_wait(row.id)
            self._scheduler.task_removed(written)
            if stored is not None:
                self._scheduler.task_changed(row, view)
            key = slot_key(row)
            self._work_queue.add_slot(key)
            if key in self._tried:
                self._work_queue.add_intents(key.service_id, {key: self._tried[key]})
        elif isinstance(row, api.Node):
            self._scheduler.node_changed(row.id, view)
            self._queue_node_slots(row.id, view)
            self._members_at = float("-inf")
        elif isinstance(row, api.Service):
            self._scheduler.reason_changed(row.id)
            self._work_queue.add_service(row.id)
        elif isinstance(row, api.Release):
            self._queue_released(row)
        elif isinstance(row, api.ServiceRevision):
            self._prune[row.service_id] = None
        if isinstance(row, api.Node | api.Service | api.Image):
            self._quarantine.check_mark(row)

    def _run_pass(self, ctx: PassContext, output: ReconcilerOutput) -> None:
        draft, view, now_ns = ctx.draft, ctx.draft.base, ctx.now_ns
        self._write_nodes(ctx, output)
        self._decide_members(ctx, output)
        self._run_controllers(ctx, Stage.BEFORE_ORCHESTRATORS)
        for node_id in self._orphans.pop_due(now_ns):
            self._queue_node_slots(node_id, view)
        self._work_queue.fire_timers(now_ns)
        self._unblock_dependents(ctx)
        self._run_orchestrators(ctx)
        self._run_controllers(ctx, Stage.AFTER_ORCHESTRATORS)
        output.to_measure = self.autoscaler.pop_due_tasks(view, ctx.now)
        output.failures += self._suspension.isolate_failed(draft, now_ns)
        self._scheduler.run(draft, now_ns, self._budget.changes)
        self._scheduler.write_reasons(draft)
        self._run_controllers(ctx, Stage.AFTER_SCHEDULER)
        output.visits = self._sites.pop_visits()
        for service_id in self._prune:
            with ctx.guard_service(service_id):
                prune_logins(ctx, service_id)
                prune_releases(ctx, service_id)
                prune_revisions(ctx, view, service_id)
        self._prune.clear()
        output.failures += self._suspension.isolate_failed(draft, now_ns)
        self._quarantine.write_marks(draft, now_ns)
        output.proposals = draft.split(max_changes=self._budget.entry_changes)
        self._in_flight = len(output.proposals)

    def _run_controllers(self, ctx: PassContext, stage: Stage) -> None:
        for controller, its_stage in self._controllers.items():
            if its_stage is stage:
                controller.run_pass(ctx)

    def _write_nodes(self, ctx: PassContext, output: ReconcilerOutput) -> None:
        """Stage the changes to the nodes' states and descriptions for the next proposal."""
        report = self.liveness.due_transitions(ctx.now)
        output.notices += report.notices
        written, failed = self._node_rows.write_rows(ctx.draft, report.transitions, ctx.now_ns)
        for node_id in failed:
            self.liveness.forget_node(node_id)
        for node_id in written:
            with self._quarantine.guard(api.TABLE_NODE, node_id):
                self._scheduler.node_changed(node_id, ctx.draft)
                self._queue_node_slots(node_id, ctx.draft)

    def _decide_members(self, ctx: PassContext, output: ReconcilerOutput) -> None:
        if self._members_at is None or ctx.now < self._members_at:
            return
        decision = self._membership.decide(ctx.draft, self._raft_status(), ctx.now, ctx.now_ns)
        self._members_at = decision.again_at
        output.membership = decision.raft
        output.notices += decision.notices
        for change in decision.roles:
            self._node_rows.set_role(ctx.draft, change.node_id, change.role)

    def _unblock_dependents(self, ctx: PassContext) -> None:
        for service_id in self._maybe_ready:
            if not self._quarantine.contains(api.TABLE_SERVICE, service_id):
                with ctx.guard_service(service_id):
                    unblock_if_ready(ctx, service_id)
        self._maybe_ready.clear()

    def _run_orchestrators(self, ctx: PassContext) -> None:
        self._tried.clear()
        looked_at = 0.0
        while ctx.changes < self._budget.changes and looked_at < self._budget.slots:
            if self._quarantine.failure_count >= self._budget.failures:
                return
            service_id = self._work_queue.pop_service()
            if service_id is not None:
                if not self._quarantine.contains(api.TABLE_SERVICE, service_id):
                    with ctx.guard_service(service_id):
                        plan_service(ctx, self._rollouts, self._drains, service_id)
                continue
            planned = self._work_queue.step_plan(ctx)
            if planned is not None:
                looked_at += planned / CHECKS_PER_REPAIR
                continue
            slot = self._work_queue.pop_slot()
            if slot is not None:
                key, intent = slot
                if intent is not Intent.CHECK:
                    # Remember the action, so that it can be retried if its transaction fails.
                    self._tried[key] = intent
                with ctx.guard_service(key.service_id):
                    if self._quarantine.contains(api.TABLE_SERVICE, key.service_id):
                        clear_slot(ctx, key)
                    else:
                        reconcile_slot(ctx, self._rollouts, self._drains, *slot)
                looked_at += 1
                continue
            self._rollouts.queue_next_slots(ctx)
            self._drains.queue_next_slots(ctx)
            if not self._work_queue.has_work:
                return

    def _next_wakeup(self, ctx: PassContext) -> float | None:
        """Return when the reconciler should run next, or None if it has to wait for an event."""
        if self._in_flight:
            return None
        news = self.liveness.has_news or self._node_rows.has_news or self._quarantine.has_unwritten
        queues = (self._work_queue, self._rollouts, self._drains, self._scheduler)
        if news or any(queue.has_work for queue in queues):
            return ctx.now
        times_ns = (
            self._work_queue.next_timer_ns(),
            self._rollouts.next_timer_ns(),
            self._orphans.earliest(),
        )
        times = [self.liveness.next_deadline(), self._members_at, *map(ctx.to_monotonic, times_ns)]
        times += [controller.next_wakeup(ctx) for controller in self._controllers]
        return min((max(ctx.now, at) for at in times if at is not None), default=None)


def _current_rows(view: View, row_type: type[Row]) -> Iterator[Row]:
    """Yield the rows that exist now, each as it is when its turn has come."""
    return filter(None, (view.get(row_type, row.id) for row in list(view.rows(row_type))))


def _touched_rows(transaction: api.Transaction) -> Iterator[StoreObject]:
    """Yield the rows that one of the reconciler's transactions writes or deletes."""
    for change in transaction.changes:
        table, key = change.delete.table, change.delete.id
        if change.HasField("create") or change.HasField("replace"):
            yield unwrap(change.create if change.HasField("create") else change.replace)[1]
        elif table == api.TABLE_SERVICE_REVISION:
            yield api.ServiceRevision(id=key, service_id=key.rpartition(".")[0])
        elif change.HasField("delete"):
            yield KIND_BY_TABLE[table].row_type(id=key)
