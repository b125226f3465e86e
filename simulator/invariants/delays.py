"""Checks that restart delays and the monitoring periods of updates last long enough.

A delay may end early if its start time is in the future according to the leader's clock. This can
happen after a failover between managers whose clocks disagree. The new leader then can't tell how
much time is left.
"""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import EXITED_STATES, Mirror, split_transactions
from simulator.invariants.terms import config_of, monitor_ns
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.loop import Loop
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.restart import RECOVERED_AFTER_NS
from swarm.model.services.settings import RESTART_MAX_DELAY
from swarm.model.services.tasks import SlotKey, has_failed, is_desired_running, slot_key
from swarm.model.time.durations import NS_PER_SECOND

_COMPLETED = (api.UPDATE_STATE_COMPLETED, api.UPDATE_STATE_ROLLBACK_COMPLETED)
_DEFAULT_RESTART_DELAY_NS = 5_000_000_000
# A delay may end slightly early, because simulated clocks run up to 2% fast.
_DRIFT_MARGIN = 0.95


class DelayInvariants:
    """Checks that restart delays and update monitoring periods never end early."""

    def __init__(self, mirror: Mirror, loop: Loop) -> None:
        self._mirror = mirror
        self._loop = loop
        self._services: dict[str, api.Service] = {}
        # Maps each service ID to the time at which its most recently updated task started running.
        self._ran_at: dict[str, float] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for transaction in split_transactions(changes):
            self._check_transaction(transaction)

    def _check_transaction(self, changes: Sequence[StoreChange]) -> None:
        ended: dict[SlotKey, api.Task] = {}
        for change in changes:
            old, new = change.old, change.new
            if isinstance(new, api.Service):
                self._check_service(old if isinstance(old, api.Service) else None, new)
            elif isinstance(new, api.Task) and isinstance(old, api.Task):
                if (
                    is_desired_running(old)
                    and not is_desired_running(new)
                    and old.status.state in EXITED_STATES
                ):
                    ended[slot_key(old)] = old
                self._check_task(old, new, change.at_ns)
        for change in changes:
            if change.old is None and isinstance(change.new, api.Task):
                before = ended.get(slot_key(change.new))
                if before is not None:
                    self._check_restart(before, change.new, change.at_ns)

    def _check_task(self, old: api.Task, new: api.Task, at_ns: int) -> None:
        runs = old.status.state < api.TASK_STATE_RUNNING == new.status.state
        service = self._services.get(new.service_id)
        is_newest = service is not None and new.revision == service.task_revision
        # Global services are skipped, because their updates don't wait for nodes that are down.
        if runs and new.slot and new.by_update and is_newest and is_desired_running(new):
            self._ran_at[new.service_id] = self._loop.now
        begins = (
            old.desired_state == api.TASK_STATE_READY
            and new.desired_state == api.TASK_STATE_RUNNING
        )
        if begins and old.meta.created_at_ns <= at_ns < old.start_after_ns:
            raise Violation(
                "a task starts when its restart delay is over",
                f"task {short_id(new.id)} of {new.service_name}: "
                f"{(old.start_after_ns - at_ns) / 1e9:g} s early",
            )

    def _check_restart(self, before: api.Task, task: api.Task, at_ns: int) -> None:
        if task.by_update or (task.revision, task.run) != (before.revision, before.run):
            return
        policy = self._mirror.spec_of(task).task.restart
        delay_ns = _DEFAULT_RESTART_DELAY_NS
        if policy.HasField("delay_ns"):
            delay_ns = policy.delay_ns
        since_ns = min(before.meta.updated_at_ns, at_ns)
        if delay_ns and task.start_after_ns < since_ns + delay_ns:
            raise Violation(
                "a restart delay starts when the old task ends",
                f"task {short_id(task.id)} of {task.service_name} is to start "
                f"{(task.start_after_ns - since_ns) / 1e9:g} s after the end of "
                f"{short_id(before.id)}, not {delay_ns / 1e9:g} s",
            )
        if has_failed(before) and not (policy.max_attempts or self._has_new_data(before)):
            self._check_backoff(before, task, delay_ns, at_ns)

    def _has_new_data(self, task: api.Task) -> bool:
        """Return True if the task's successor would find other volumes, which ends a backoff."""
        found = {
            (volume.name, row.generation.id)
            for row in self._mirror.datasets.values()
            if row.node_id == task.node_id and not row.forks
            for volume in row.volumes
        }
        names = {name for name, _ in found}
        return any(
            (one.name, one.generation_id) not in found if one.dataset_id else one.name in names
            for one in task.volumes
        )

    def _check_backoff(self, before: api.Task, task: api.Task, delay_ns: int, at_ns: int) -> None:
        spec = self._mirror.spec_of(self._services[task.service_id])
        limit_ns = max(delay_ns, RESTART_MAX_DELAY.value_in(spec))
        ran_ns = before.meta.updated_at_ns - (before.running_at_ns or before.meta.updated_at_ns)
        least_ns = 0
        if before.failures >= 2 and ran_ns < RECOVERED_AFTER_NS:
            least_ns = min(limit_ns, (2 * delay_ns or NS_PER_SECOND) << (before.failures - 2))
        earliest_ns = min(before.meta.updated_at_ns, at_ns) + least_ns
        if (
            least_ns and task.start_after_ns < earliest_ns
        ) or task.start_after_ns > at_ns + limit_ns:
            raise Violation(
                "restarts back off up to their limit",
                f"task {short_id(task.id)} of {task.service_name} is to start in "
                f"{(task.start_after_ns - at_ns) / 1e9:g} s, after {before.failures + 1} failures",
            )

    def _check_service(self, old: api.Service | None, new: api.Service) -> None:
        self._services[new.id] = new
        if old is None or old.revision != new.revision:
            self._ran_at.pop(new.id, None)
            return
        ran_at = self._ran_at.get(new.id)
        if old.update.state == new.update.state or new.update.state not in _COMPLETED:
            return
        if not old.update.slots:
            return  # An update that replaces no task has no monitoring period to wait for.
        config = config_of(old, self._mirror.spec_of(new))
        watched_s = monitor_ns(config) / 1e9
        if ran_at is not None and self._loop.now - ran_at < _DRIFT_MARGIN * watched_s:
            raise Violation(
                "an update is watched after its last task runs",
                f"{new.name} was complete {self._loop.now - ran_at:.2f} s later, "
                f"not {watched_s:g} s",
            )
