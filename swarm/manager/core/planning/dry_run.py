"""Predict the effects of a change by running the real reconciler on a copy of the store.

Simulated workers start and stop tasks instantly, and a virtual clock skips all delays.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm import api
from swarm.manager.core.consensus.raft import Role, Status
from swarm.manager.core.leader.reconciler import Reconciler
from swarm.manager.core.store import Ids, Store, StoreChange
from swarm.model.limits import PLANNED_CHANGES_MAX
from swarm.model.messages import copy_with
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_job
from swarm.model.services.tasks import is_terminal
from swarm.model.services.updates import awaited_to_complete, in_progress
from swarm.model.time.durations import NS_PER_SECOND

_TERM = 1
# A dry run is cut off after this many reconciler passes.
_TURNS_MAX = 5_000
# To keep dry runs fast, each rolling update is simulated in at most this many batches.
_UPDATE_TURNS = 50
# A dry run ignores timers that are further in the future than this.
_HORIZON_S = 24 * 3600.0
# A dry run ends once this many timers in a row have fired without changing anything.
_IDLE_MAX = 20
_STATUS_BATCH = 1_000
# Heartbeats are dated this far into the future, so that no node times out in a dry run.
_YEARS_NS = 10 * 365 * 24 * 3600 * NS_PER_SECOND


class DryRun:
    """Simulates the cluster on the given store, stopping early if `is_awaited` returns False."""

    def __init__(
        self, store: Store, ids: Ids, now_ns: int, is_awaited: Callable[[], bool] = lambda: True
    ) -> None:
        self.store = store
        self._is_awaited = is_awaited
        self._changes_left = PLANNED_CHANGES_MAX
        # The latest version of each task that was assigned since `record_placements` was called.
        self.placed: dict[str, api.Task] = {}
        self._recording = False
        # The names of the services whose completion the planned change waits for.
        self._awaited: set[str] = set()
        self._now, self._began_ns = 0.0, now_ns
        self._reconciler = Reconciler(ids, self._raft_status, autopilot=False)
        self._reconciler.start(store, self._now)
        for node in store.nodes():
            if node.status.state == api.NODE_STATE_READY:
                self._reconciler.record_heartbeat(
                    api.NodeHeartbeat(node_id=node.id, age_ns=-_YEARS_NS), self._now
                )
        # A plan assumes that no node goes down, so a restarting node's grace period must not end.
        self._reconciler.extend_deadlines(_YEARS_NS / NS_PER_SECOND)
        self._changes: list[StoreChange] = []
        self._changed_tasks: dict[str, None] = dict.fromkeys(task.id for task in store.tasks())

    @property
    def now_ns(self) -> int:
        return self._began_ns + int(self._now * NS_PER_SECOND)

    def record_placements(self) -> None:
        """Start collecting newly assigned tasks in `placed`."""
        self._recording = True

    def commit(self, transaction: api.Transaction) -> api.Result:
        """Apply a user's transaction to the store copy and return its result."""
        specs = [change.create.service_revision.spec for change in transaction.changes]
        self._awaited |= awaited_to_complete(specs)
        # A job that runs again also releases the updates that already wait for it.
        for name in (spec.annotations.name for spec in specs):
            if any(dependent.held for dependent in self.store.services_awaiting(name)):
                self._awaited.add(name)
        return self._apply_entry([_speed_up_updates(transaction)])[0]

    def run_until_idle(self) -> bool:
        """Run until the cluster converges. Return False if the run was cut off."""
        idle = 0
        for _ in range(_TURNS_MAX):
            if self._changes_left <= 0 or not self._is_awaited():
                return False
            changes, self._changes = self._changes, []
            output = self._reconciler.handle(changes, self.store, self._now, self.now_ns)
            for proposal in output.proposals:
                self._reconciler.proposal_done(proposal, self._apply_entry(proposal), self.store)
            if self._changes or output.next_wakeup == self._now or self._run_workers():
                idle = 0
                continue
            wake = output.next_wakeup
            idle += 1
            if not self._has_timers() or wake is None or idle > _IDLE_MAX:
                return True
            if wake - self._now > _HORIZON_S:
                return True
            self._now = wake
        return False

    def _has_timers(self) -> bool:
        """Return True if a delayed task or a rolling update is waiting for time to pass."""
        if self.store.tasks_delayed():
            return True
        services = map(self.store.service, self.store.dirty_services())
        return any(service is not None and in_progress(service) for service in services)

    def _apply_entry(self, transactions: Sequence[api.Transaction]) -> Sequence[api.Result]:
        payload = api.LogPayload(proposed_at_ns=self.now_ns, transactions=transactions)
        applied = self.store.apply(self.store.applied_index + 1, _TERM, payload)
        self._changes.extend(applied.changes)
        self._changes_left -= len(applied.changes)
        for change in applied.changes:
            if isinstance(change.new, api.Task):
                self._changed_tasks[change.new.id] = None
                if self._recording and (_gets_node(change) or change.new.id in self.placed):
                    self.placed[change.new.id] = change.new
        return applied.results

    def _run_workers(self) -> bool:
        """Advance tasks towards their desired state. Return True if any task changed."""
        looked_at, self._changed_tasks = self._changed_tasks, {}
        reports = [report for task_id in looked_at if (report := self._next_status(task_id))]
        for start in range(0, len(reports), _STATUS_BATCH):
            together = reports[start : start + _STATUS_BATCH]
            self._apply_entry([api.Transaction(who="agents", changes=together)])
        return bool(reports)

    def _next_status(self, task_id: str) -> api.Change | None:
        task = self.store.task(task_id)
        state = self._next_state(task) if task is not None else None
        if task is None or state is None:
            return None
        status = api.TaskStatus(state=state, timestamp_ns=self.now_ns, data=task.status.data)
        return api.Change(task_status=api.TaskStatusChange(task_id=task_id, status=status))

    def _next_state(self, task: api.Task) -> api.TaskState.ValueType | None:
        node = self.store.node(task.node_id)
        on_worker = task.status.state >= api.TASK_STATE_ASSIGNED and not is_terminal(task)
        if not on_worker or node is None or node.status.state != api.NODE_STATE_READY:
            return None
        if task.desired_state >= api.TASK_STATE_SHUTDOWN:
            return api.TASK_STATE_SHUTDOWN
        if task.status.state < task.desired_state:
            return task.desired_state
        is_over = task.status.state == api.TASK_STATE_RUNNING and self._completes(task)
        return api.TASK_STATE_COMPLETE if is_over else None

    def _completes(self, task: api.Task) -> bool:
        """Return True if another service waits for the task to end, or it is a job's new task."""
        spec = self.store.spec(task.service_id, task.revision)
        is_new_job = task.id in self.placed and spec is not None and is_job(spec)
        return is_new_job or task.service_name in self._awaited

    def _raft_status(self) -> Status:
        """Return a fixed single-leader status, since membership changes aren't simulated."""
        return Status(1, Role.LEADER, _TERM, 1, 1, 0, 1, 1, 1, api.ConfState(voters=[1]), {})


def _gets_node(change: StoreChange) -> bool:
    old, new = change.old, change.new
    had_one = isinstance(old, api.Task) and old.status.state >= api.TASK_STATE_ASSIGNED
    return isinstance(new, api.Task) and new.status.state >= api.TASK_STATE_ASSIGNED and not had_one


def _speed_up_updates(transaction: api.Transaction) -> api.Transaction:
    """Return a copy of the transaction with higher update parallelism, to plan faster."""
    quick = copy_with(transaction)
    for change in quick.changes:
        if not change.create.HasField("service_revision"):
            continue
        spec = change.create.service_revision.spec
        least = -(-max(most_replicas(spec), 1) // _UPDATE_TURNS)
        for config in (spec.update, spec.rollback):
            if config.parallelism:
                config.parallelism = max(config.parallelism, least)
    return quick
