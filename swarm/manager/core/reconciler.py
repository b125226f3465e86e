"""The leader's one loop of decisions: store changes in, one proposal's worth of changes out.

Each pass goes in a fixed order over one draft: liveness, membership, orchestrators, scheduler,
reaper (DESIGN, "The reconciler"). A pass is a slice. It stops after a bounded number of changes and
leaves the rest on the work queue, so that no step of the event loop is long. The reconciler
proposes nothing while a proposal of its own is in flight, or when there is nothing new.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm import api
from swarm.manager.core.dispatcher.liveness import Liveness
from swarm.manager.core.dispatcher.node_rows import NodeRows
from swarm.manager.core.isolation import Isolation
from swarm.manager.core.membership.decide import (
    Membership,
)
from swarm.manager.core.orchestrator import node as nodes
from swarm.manager.core.orchestrator.dependencies import Dependents
from swarm.manager.core.orchestrator.global_ import slot_on
from swarm.manager.core.orchestrator.image_placement import ImagePlacement
from swarm.manager.core.orchestrator.move import Drains
from swarm.manager.core.orchestrator.reaper import prune_revisions
from swarm.manager.core.orchestrator.services import clear_slot, plan_service, reconcile_slot
from swarm.manager.core.orchestrator.update import Rollouts
from swarm.manager.core.orchestrator.update_status import in_progress, was_paused, was_resumed
from swarm.manager.core.orchestrator.work import PassContext
from swarm.manager.core.orchestrator.work_queue import Intent, WorkQueue
from swarm.manager.core.passes import Budget, ReconcilerOutput
from swarm.manager.core.quarantine import Failure, Quarantine, subject_of, subject_of_change
from swarm.manager.core.raft import Status
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import Draft, Ids, SlotKey, StoreChange, View, is_terminal, slot_key
from swarm.manager.core.takeover import Takeover
from swarm.manager.core.touched import Row, touched_rows
from swarm.model.limits import DEREGISTRATIONS_PER_NODE, DESCRIPTIONS_PER_NODE
from swarm.model.modes import is_per_node
from swarm.model.rate_limit import RateLimit

# So many slots are compared with a spec in the time in which one is put right.
CHECKS_PER_REPAIR = 10
# A clock that runs a little fast or slow is not one that was set.
CLOCK_STEP_NS = 1_000_000_000


class Reconciler:
    """Only while this manager leads. `start` once its term's first entry is applied; then
    `handle` with all changes of every applied entry, in order, and when `next_wakeup` comes.

    `raft_status` answers with the leader's own RawNode.status(); it is asked only when there
    is something to decide about members.
    """

    def __init__(
        self,
        ids: Ids,
        raft_status: Callable[[], Status],
        budget: Budget | None = None,
    ) -> None:
        self._ids = ids
        self._raft_status = raft_status
        self._budget = budget or Budget()
        self._reset_state()

    def _reset_state(self) -> None:
        self._quarantine = Quarantine()
        self.liveness = Liveness(self._quarantine)
        self._scheduler = Scheduler(self._quarantine)
        self._work_queue = WorkQueue()
        self._rollouts = Rollouts()
        self._drains = Drains()
        self._image_placement = ImagePlacement(self._quarantine)
        self._isolation = Isolation(
            self._quarantine, self._work_queue, self._scheduler, self._rollouts, self._drains
        )
        self._membership = Membership(self._quarantine)
        self._node_rows = NodeRows(self._quarantine)
        self._descriptions = RateLimit(DESCRIPTIONS_PER_NODE)
        self._goodbyes = RateLimit(DEREGISTRATIONS_PER_NODE)
        self._global_services: dict[str, None] = {}
        self._dependents = Dependents()
        self._prune: dict[str, None] = {}
        # Monotonic; -inf: the group of managers is to be looked at now.
        self._members_at: float | None = None
        self._orphans = nodes.OrphanTimers()
        self._takeover: Takeover | None = None
        # Of stored time before the monotonic one, when it was last looked at.
        self._clock_ahead_ns: int | None = None
        self._in_flight = 0
        # What the pass in flight wanted of slots, to be wanted again where it is refused.
        self._tried: dict[SlotKey, Intent] = {}
        self.term = 0

    # Events

    def start(self, view: View, term: int, now: float) -> None:
        """Lead from now on, from the store alone. What is unsettled comes from its indexes;
        what nodes have left is counted over all tasks in slices, by the first `handle`s."""
        self._reset_state()
        self.term = term
        self.liveness.start(view, now)
        self._membership.start(view.nodes())
        self._image_placement.start(view)
        self._members_at = float("-inf")
        for node in view.nodes():
            with self._quarantine.guard(api.TABLE_NODE, node.id):
                self._scheduler.nodes.put_node(node, (), view)
                self._orphans.track_node(node)
                self._quarantine.retry_marked(node)
        for service in view.services():
            with self._quarantine.guard(api.TABLE_SERVICE, service.id):
                self._start_service(service, view)
        self._work_queue.add_dirty(view)
        for service_id in self._dependents.held_services():
            self._work_queue.add_service(service_id)
        for node in view.nodes_not_ready():
            self._queue_node_slots(node.id, view)
        self._prune = dict.fromkeys(view.services_to_prune())
        self._takeover = Takeover(view, self._scheduler, self._work_queue, self._quarantine)

    def _start_service(self, service: api.Service, view: View) -> None:
        self._index_service(service.id, view)
        if service.HasField("pending"):
            self._scheduler.reason_changed(service.id)
        spec = view.spec(service.id, service.revision)
        if spec is not None and spec.HasField("remove_after_ns"):
            self._work_queue.add_service(service.id)
        if self._quarantine.retry_marked(service):
            self._work_queue.add_service(service.id)

    def record_heartbeat(self, heard: api.NodeHeartbeat, now: float) -> None:
        """A manager (this one or another, by relay) heard of an agent. O(1).

        A description that comes too often is ignored: it is repeated until it is stored.
        """
        with self._quarantine.guard(api.TABLE_NODE, heard.node_id):
            at = now - heard.age_ns / 1e9
            describes = heard.HasField("description") or heard.address
            if describes and self._descriptions.allows(heard.node_id, now):
                self._node_rows.record_heartbeat(heard)
            if heard.goodbye and self._goodbyes.allows(heard.node_id, now):
                self.liveness.deregister_node(heard.node_id, at)
            else:
                self.liveness.record_heartbeat(heard.node_id, at)

    def quarantine_objects(self, failures: Sequence[Failure]) -> None:
        """Others failed on these objects."""
        for failure in failures:
            self._quarantine.add_failure(failure.row, failure.error)

    def extend_deadlines(self, seconds: float) -> None:
        """The loop or a relay was late: all deadlines move."""
        self.liveness.extend_deadlines(seconds)

    def proposal_done(
        self,
        transactions: Sequence[api.Transaction],
        verdicts: Sequence[api.Verdict] | None,
        view: View,
    ) -> None:
        """A piece was applied with these verdicts, or (None) will never be.

        Call it before the `handle` that brings its changes. What was refused is looked at anew.
        """
        self._in_flight -= 1
        for number, transaction in enumerate(transactions):
            if verdicts is None or verdicts[number].code != api.VERDICT_OK:
                for row in touched_rows(transaction):
                    with self._quarantine.guard(*subject_of(row)):
                        self._requeue_row(row, view)

    def conf_change_done(self) -> None:
        """The proposed membership change was applied, refused or dropped."""
        self._membership.conf_change_done()
        self._members_at = float("-inf")

    def handle(
        self, changes: Sequence[StoreChange], view: View, now: float, now_ns: int
    ) -> ReconcilerOutput:
        """Take in what changed, and decide unless a decision is still in flight."""
        self._detect_clock_step(now, now_ns)
        for change in changes:
            self._ingest_change(change, view, now)
        output = ReconcilerOutput()
        if self._takeover is not None and self._count_tasks(view):
            output.next_wakeup = now
            return output
        if view.cluster() is None:
            return output  # nothing to lead yet: its creation comes as a change
        if not self._in_flight:
            self._run_pass(view, now, now_ns, output)
        output.failures += self._isolation.isolate_failed(Draft(view), now_ns)
        output.next_wakeup = self._next_wakeup(now, now_ns)
        return output

    def rejection_counts(self, service_id: str) -> dict[str, int]:
        """For `explain`: how many nodes each filter keeps the service's waiting tasks off."""
        counts = self._scheduler.rejection_counts(service_id)
        return {reason.name.lower(): count for reason, count in counts.items()}

    # Taking in

    def _detect_clock_step(self, now: float, now_ns: int) -> None:
        """Moments to come are kept in stored time. Where somebody sets the clock, they go along:
        set back by an hour, it makes nobody wait for an hour."""
        ahead_ns = now_ns - int(now * 1e9)
        if self._clock_ahead_ns is not None:
            by_ns = ahead_ns - self._clock_ahead_ns
            if abs(by_ns) > CLOCK_STEP_NS:
                self._work_queue.shift_timers(by_ns)
                self._rollouts.shift_timers(by_ns)
        self._clock_ahead_ns = ahead_ns

    def _ingest_change(self, change: StoreChange, view: View, now: float) -> None:
        row = change.new if change.new is not None else change.old
        subject = subject_of_change(change)
        is_lifted = self._quarantine.lift_if_changed(change)
        with self._quarantine.guard(*subject) as attempt:
            self.liveness.apply_changes((change,), view, now)
            self._dispatch_change(change, view)
            if is_lifted and isinstance(row, api.Service):
                self._isolation.release_service(row.id, view)
            elif isinstance(row, api.Node) and (is_lifted or change.new is None):
                self._isolation.release_node(row.id, view)
        if attempt.failed and subject[0] == api.TABLE_SERVICE:
            # Its service may be gone, and what is left of it still has to be removed.
            self._prune[subject[1]] = None
            if isinstance(row, api.Task):
                self._work_queue.add_slot(slot_key(row))
        elif attempt.failed and subject[0] == api.TABLE_NODE:
            # It may be down, and others have to run what ran there.
            self._queue_node_slots(subject[1], view)

    def _dispatch_change(self, change: StoreChange, view: View) -> None:
        old, new = change.old, change.new
        row = new if new is not None else old
        self._image_placement.ingest_change(change, view)
        if isinstance(row, api.Task):
            self._task_changed(
                old if isinstance(old, api.Task) else None,
                new if isinstance(new, api.Task) else None,
                view,
            )
        elif isinstance(row, api.Node):
            self._node_changed(
                old if isinstance(old, api.Node) else None,
                new if isinstance(new, api.Node) else None,
                view,
            )
        elif isinstance(row, api.Service):
            before = old if isinstance(old, api.Service) else None
            after = new if isinstance(new, api.Service) else None
            self._service_changed(before, after, view)
        elif isinstance(row, api.Member):
            self.conf_change_done()
        elif isinstance(row, api.Cluster):
            for key in view.slots_over_history():
                self._work_queue.add_slot(key)

    def _task_changed(self, old: api.Task | None, new: api.Task | None, view: View) -> None:
        if new is None:
            assert old is not None, "a change from nothing to nothing"
            self._scheduler.task_removed(old)
            self._work_queue.cancel_wait(old.id)
            self._work_queue.add_slot(slot_key(old))
            self._mark_prunable(old, view)
            self._queue_dependents(old.service_name)
            return
        self._scheduler.task_changed(new, view)
        if old is not None and old.revision != new.revision:
            self._mark_prunable(old, view)
        if (old is None or old.node_id != new.node_id) and not self._still_fits(new, view):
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
            self._work_queue.add_slot(slot_key(new))
            self._queue_dependents(new.service_name)

    def _still_fits(self, task: api.Task, view: View) -> bool:
        """A task that was made or placed a moment ago: does it still suit its node?"""
        if task.desired_state != api.TASK_STATE_RUNNING:
            return False
        if not task.node_id:
            return True
        demand = self._scheduler.nodes.demand(view, task.service_id, task.revision)
        node, info = view.node(task.node_id), self._scheduler.nodes.get(task.node_id)
        has_room = info is not None and not info.is_overcommitted
        return not nodes.is_down(node) and nodes.keeps_tasks(node, demand) and has_room

    def _mark_prunable(self, task: api.Task, view: View) -> None:
        gone = view.service(task.service_id) is None
        if not view.revision_uses(task.service_id, task.revision):
            self._scheduler.forget_revision(task.service_id, task.revision)
            self._prune[task.service_id] = None
        elif gone:
            self._prune[task.service_id] = None

    def _node_changed(self, old: api.Node | None, new: api.Node | None, view: View) -> None:
        node_id = (new or old or api.Node()).id
        if self._membership.node_changed(node_id, new):
            self._members_at = float("-inf")
        if new is None:
            self._orphans.forget_node(node_id)
            self._node_rows.forget_node(node_id)
            self._descriptions.forget_node(node_id)
            self._goodbyes.forget_node(node_id)
        else:
            self._orphans.track_node(new)
        self._scheduler.node_changed(node_id, view)
        self._queue_node_slots(node_id, view)

    def _service_changed(
        self, old: api.Service | None, new: api.Service | None, view: View
    ) -> None:
        service_id = (new or old or api.Service()).id
        self._index_service(service_id, view)
        self._queue_dependents((new or old or api.Service()).name)
        if (
            old is None
            or new is None
            or old.revision != new.revision
            or old.held != new.held
            or was_resumed(old, new)
            or was_paused(old, new)
        ):
            self._work_queue.add_service(service_id)
            self._prune[service_id] = None
            self._scheduler.reason_changed(service_id)
        elif in_progress(old) and not in_progress(new):
            # What said how the update goes is history from now on.
            for key in view.slots_over_history():
                if key.service_id == service_id:
                    self._work_queue.add_slot(key)

    def _index_service(self, service_id: str, view: View) -> None:
        service = view.service(service_id)
        spec = view.spec(service_id, service.revision) if service is not None else None
        self._dependents.index_service(service_id, service, spec)
        if spec is not None and is_per_node(spec):
            self._global_services[service_id] = None
        else:
            self._global_services.pop(service_id, None)

    def _queue_dependents(self, service_name: str) -> None:
        for service_id in self._dependents.waiting_for(service_name):
            self._work_queue.add_service(service_id)

    def _queue_node_slots(self, node_id: str, view: View) -> None:
        """Look at every slot that has to do with the node."""
        for task in view.tasks_of_node(node_id):
            self._work_queue.add_slot(slot_key(task))
        for service_id in self._global_services:
            self._work_queue.add_slot(slot_on(service_id, node_id))

    def _count_tasks(self, view: View) -> bool:
        """Do a slice of the takeover. Return True if more is left."""
        assert self._takeover is not None, "only during a takeover"
        if self._takeover.count(view, self._budget.counted):
            return True
        self._takeover = None
        for info in self._scheduler.nodes:
            with self._quarantine.guard(api.TABLE_NODE, info.node.id):
                if info.is_overcommitted:
                    self._queue_node_slots(info.node.id, view)
        return False

    def _requeue_row(self, row: Row, view: View) -> None:
        if isinstance(row, api.Task):
            stored = view.task(row.id)
            self._work_queue.cancel_wait(row.id)
            self._scheduler.task_removed(row)
            if stored is not None:
                self._scheduler.task_changed(stored, view)
            key = slot_key(stored if stored is not None else row)
            self._work_queue.add_slot(key)
            if key in self._tried:
                self._work_queue.add_intents(key.service_id, {key: self._tried[key]})
            return
        if isinstance(row, api.Node):
            self._scheduler.node_changed(row.id, view)
            self._queue_node_slots(row.id, view)
            self._members_at = float("-inf")
        elif isinstance(row, api.Service):
            self._scheduler.reason_changed(row.id)
            self._work_queue.add_service(row.id)
        elif isinstance(row, api.Image):
            self._image_placement.requeue_image(row.id)
        else:
            self._prune[row.service_id] = None
            return
        self._quarantine.check_mark(row)

    # Deciding

    def _run_pass(self, view: View, now: float, now_ns: int, output: ReconcilerOutput) -> None:
        draft = Draft(view)
        work = PassContext(
            draft, self._scheduler, self._work_queue, self._ids, now_ns, self._quarantine
        )
        self._write_nodes(work, now, output)
        self._decide_members(work, now, output)
        self._image_placement.place_images(draft)
        for node_id in self._orphans.pop_due(now_ns):
            self._queue_node_slots(node_id, view)
        self._work_queue.fire_timers(now_ns)
        self._run_orchestrators(work)
        output.failures += self._isolation.isolate_failed(draft, now_ns)
        self._scheduler.run(draft, now_ns, self._budget.changes)
        self._scheduler.write_reasons(draft)
        for service_id in self._prune:
            with work.guard_service(service_id):
                prune_revisions(work, view, service_id)
        self._prune.clear()
        output.failures += self._isolation.isolate_failed(draft, now_ns)
        self._quarantine.write_marks(draft, now_ns)
        output.proposals = draft.split(max_changes=self._budget.entry_changes)
        self._in_flight = len(output.proposals)

    def _write_nodes(self, work: PassContext, now: float, output: ReconcilerOutput) -> None:
        """Node rows whose state or description is not what was heard."""
        report = self.liveness.due_transitions(now)
        output.notices += report.notices
        written, failed = self._node_rows.write_rows(work.draft, report.transitions, work.now_ns)
        for node_id in failed:
            self.liveness.forget_node(node_id)
        for node_id in written:
            with self._quarantine.guard(api.TABLE_NODE, node_id):
                self._scheduler.node_changed(node_id, work.draft)
                self._queue_node_slots(node_id, work.draft)

    def _decide_members(self, work: PassContext, now: float, output: ReconcilerOutput) -> None:
        if self._members_at is None or now < self._members_at:
            return
        decision = self._membership.decide(work.draft, self._raft_status(), now, work.now_ns)
        self._members_at = decision.again_at
        output.membership = decision.raft
        output.notices += decision.notices
        for change in decision.roles:
            self._node_rows.set_role(work.draft, change.node_id, change.role)

    def _run_orchestrators(self, work: PassContext) -> None:
        self._tried.clear()
        looked_at = 0.0
        while work.changes < self._budget.changes and looked_at < self._budget.slots:
            if self._quarantine.failure_count >= self._budget.failures:
                return
            service_id = self._work_queue.pop_service()
            if service_id is not None:
                if not self._quarantine.contains(api.TABLE_SERVICE, service_id):
                    with work.guard_service(service_id):
                        plan_service(work, self._rollouts, self._drains, service_id)
                continue
            planned = self._work_queue.step_plan(work)
            if planned is not None:
                looked_at += planned / CHECKS_PER_REPAIR
                continue
            slot = self._work_queue.pop_slot()
            if slot is not None:
                key, intent = slot
                if intent is not Intent.CHECK:
                    # A mere check of the slot later in the pass says nothing against it.
                    self._tried[key] = intent
                with work.guard_service(key.service_id):
                    if self._quarantine.contains(api.TABLE_SERVICE, key.service_id):
                        clear_slot(work, key)
                    else:
                        reconcile_slot(work, self._rollouts, self._drains, *slot)
                looked_at += 1
                continue
            self._rollouts.queue_next_slots(work)
            self._drains.queue_next_slots(work)
            if not self._work_queue.has_work:
                return

    def _next_wakeup(self, now: float, now_ns: int) -> float | None:
        """In flight, only `settled` brings more to do."""
        if self._in_flight:
            return None
        news = self.liveness.has_news or self._node_rows.has_news or self._rollouts.has_work
        news = news or self._image_placement.has_work or self._drains.has_work
        news = news or self._quarantine.has_unwritten
        if news or self._work_queue.has_work or self._scheduler.has_work:
            return now
        timers = (self._work_queue, self._rollouts, self._orphans)
        at_ns = [at for timer in timers if (at := timer.next_timer_ns()) is not None]
        times = [now + (at - now_ns) / 1e9 for at in at_ns]
        times += [at for at in (self.liveness.next_deadline(), self._members_at) if at is not None]
        return max(now, min(times)) if times else None
