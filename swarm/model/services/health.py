"""Judge whether a service works. Deployments, releases, problems and `explain` all ask here.

Two times matter. A task passes its trial by running for the service's `--update-monitor`, which
proves a release. A replica's failures are forgotten once a task has also run for
`RECOVERED_AFTER_NS`, which ends a problem. Nothing here decides what runs
(docs/design/deployments.md).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from itertools import takewhile
from typing import NamedTuple

from swarm import api
from swarm.model.networks.domains import has_site
from swarm.model.networks.ports import is_server
from swarm.model.services import restart
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node, is_scaled_to_zero, replicas_of
from swarm.model.services.restart import RECOVERED_AFTER_NS, FailureStreak
from swarm.model.services.schedules import has_times, is_of_current_run, is_scheduled
from swarm.model.services.tasks import (
    group_by_slot,
    has_failed,
    has_process,
    is_desired_running,
    is_healthy,
    is_terminal,
    runs_unhealthy,
)
from swarm.model.services.updates import in_progress, is_paused

# The tasks of a crash loop don't all last equally long.
_OUTLIVED_FACTOR = 2


class ReplicaState(Enum):
    WAITING = auto()  # It has no node that is up.
    STARTING = auto()
    ON_TRIAL = auto()
    HEALTHY = auto()
    UNHEALTHY = auto()  # It keeps running although it fails its health check.
    FAILING = auto()  # It has failed, and doesn't run again yet.
    GIVEN_UP = auto()  # It has failed, and isn't restarted.
    COMPLETE = auto()
    STOPPED = auto()  # It doesn't count, because the service no longer wants it.


class Phase(Enum):
    """The main reason why a service hasn't converged, if there is one."""

    QUARANTINED = auto()
    PAUSED = auto()
    HELD = auto()
    GIVEN_UP = auto()
    UNPLACED = auto()
    STARTING = auto()
    # From here on, all replicas are up.
    UPDATING = auto()
    STOPPING = auto()
    ON_TRIAL = auto()
    CONVERGED = auto()


@dataclass(frozen=True)
class Criteria:
    """Everything about a service, except its tasks, by which it is judged."""

    view: api.ServiceView
    # The time on the leader's clock.
    now_ns: int = 0
    is_node_down: Callable[[api.Task], bool] = lambda _: False
    # Says whether a global service's task isn't replaced, because its node can take no new one.
    is_left_as_is: Callable[[api.Task], bool] = lambda _: False
    # A task that was created before this time needn't pass its health check.
    checked_since_ns: float = 0
    # If True, an advisory health check doesn't count if it has failed and has never passed. Docker
    # Compose ignores such a check, so many projects have one.
    forgives_broken_checks: bool = False
    # True if another service depends on this one's completion.
    is_awaited: bool = False
    # If True, the service's update doesn't matter, and older specs count as well as the newest.
    any_version: bool = False
    # This shortens the trial, and a passed health check then ends it. Canaries and replicas that
    # have failed always get the whole trial.
    trial_max_ns: float = math.inf

    @cached_property
    def must_complete(self) -> bool:
        """True for a job or a migration, for which running isn't enough."""
        spec = self.view.spec
        runs_once = spec.task.restart.condition != api.RESTART_CONDITION_ANY
        return is_job(spec) or (self.is_awaited and runs_once and not is_scaled_to_zero(spec))

    @cached_property
    def trial_ns(self) -> int:
        spec = self.view.spec
        return 0 if is_container(spec) or self.must_complete else spec.update.monitor_ns

    @cached_property
    def recovery_ns(self) -> int:
        return max(self.trial_ns, RECOVERED_AFTER_NS)

    def is_outdated(self, task: api.Task) -> bool:
        if is_of_current_run(self.view.service, task):
            return False
        return self.must_complete or not (self.any_version or self.is_left_as_is(task))

    def is_failure(self, task: api.Task) -> bool:
        """Return True if the task has ended although it shouldn't have, even with exit code 0."""
        if task.status.state != api.TASK_STATE_COMPLETE or self.must_complete:
            return has_failed(task)
        spec, policy = self.view.spec, self.view.spec.task.restart
        serves = is_server(spec) and not is_container(spec)
        if not restart.should_restart(task, policy):
            return serves or policy.condition == api.RESTART_CONDITION_ANY
        # A worker may exit now and then, and a long restart delay makes a command periodic.
        pause_ns = 0 if serves else restart.delay_ns(policy)
        return pause_ns < RECOVERED_AFTER_NS and restart.lifetime_ns(task) < self.recovery_ns


class Replica(NamedTuple):
    """A replica's state, and the task that shows it.

    `failure` is the latest failed task, until the replica has recovered. It may belong to an update
    that was called off, whereas `streak` counts only the failures of the spec that `task` has.
    """

    state: ReplicaState
    task: api.Task
    failure: api.Task | None = None
    streak: FailureStreak = FailureStreak()
    trial_ends_ns: int = 0

    @property
    def is_broken(self) -> bool:
        """True also between crashes. But a single crash is over once a task runs again."""
        broken = (ReplicaState.UNHEALTHY, ReplicaState.FAILING, ReplicaState.GIVEN_UP)
        return self.state in broken or self.streak.failures > 1


class ServiceHealth(NamedTuple):
    """`replicas` have the newest spec. `up` of `total` run, or have completed if they must."""

    phase: Phase
    replicas: Sequence[Replica]
    up: int
    total: int

    @property
    def trial_ends_ns(self) -> int:
        return max((replica.trial_ends_ns for replica in self.replicas), default=0)


def judge_service(criteria: Criteria, tasks: Iterable[api.Task]) -> ServiceHealth:
    """Judge a service by its update and by all its tasks, which are oldest first."""
    return add_up(criteria, [judge_replica(criteria, slot) for slot in group_by_slot(tasks)])


def add_up(criteria: Criteria, judged: Collection[Replica]) -> ServiceHealth:
    """Judge a service by its update and by all its replicas."""
    service, spec = criteria.view.service, criteria.view.spec
    total = replicas_of(service, spec)
    if service.run_skipped:
        return ServiceHealth(Phase.CONVERGED, (), total, total)
    wanted = [replica for replica in judged if replica.state is not ReplicaState.STOPPED]
    replicas = [replica for replica in wanted if not criteria.is_outdated(replica.task)]
    total = len(wanted) if is_per_node(spec) else total
    count = Counter(replica.state for replica in replicas)
    running = count[ReplicaState.ON_TRIAL] + count[ReplicaState.HEALTHY]
    up = count[ReplicaState.COMPLETE] + (0 if criteria.must_complete else running)
    missing = total - up
    is_unplaced = bool(service.pending.message and count[ReplicaState.WAITING])
    updated = (api.UPDATE_STATE_COMPLETED, api.UPDATE_STATE_ROLLBACK_COMPLETED)
    if running and is_unplaced and service.update.state in updated:
        missing -= count[ReplicaState.WAITING]  # They had no room before the update either.
    is_updating = in_progress(service) and not criteria.any_version
    given_up = count[ReplicaState.GIVEN_UP]

    if given_up and (criteria.must_complete or (given_up == missing and not is_updating)):
        phase = Phase.GIVEN_UP
    elif missing or len(wanted) > total or _runs_nowhere(criteria, replicas):
        phase = Phase.UNPLACED if is_unplaced or criteria.view.no_node else Phase.STARTING
    elif is_updating:
        phase = Phase.UPDATING
    elif any(is_stopping(criteria, r.task) for r in judged if r.state is ReplicaState.STOPPED):
        phase = Phase.STOPPING
    else:
        phase = Phase.ON_TRIAL if count[ReplicaState.ON_TRIAL] else Phase.CONVERGED
    return ServiceHealth(_overriding_phase(criteria) or phase, replicas, up, total)


def _overriding_phase(criteria: Criteria) -> Phase | None:
    """Return the phase that the service is in whatever its tasks do, if there is one."""
    service = criteria.view.service
    if service.HasField("quarantine"):
        return Phase.QUARANTINED
    if is_scheduled(service):
        # No change runs a scheduled job, so it converges once its next run is planned.
        is_planned = service.schedule.next_ns or not has_times(service.schedule)
        return Phase.CONVERGED if is_planned else Phase.STARTING
    if criteria.any_version or is_scaled_to_zero(criteria.view.spec):
        return None
    return Phase.PAUSED if is_paused(service) else Phase.HELD if service.held else None


def _runs_nowhere(criteria: Criteria, replicas: Sequence[Replica]) -> bool:
    """Return True if no node has a global service's newest spec, although one should."""
    # Constraints that match no node may be meant for nodes that get their labels later.
    is_needed = criteria.must_complete or is_server(criteria.view.spec)
    if (criteria.view.constraints_unmet and not is_needed) or not is_per_node(criteria.view.spec):
        return False
    return all(criteria.is_left_as_is(replica.task) for replica in replicas)


def is_unreachable(spec: api.ServiceSpec, closed: api.ClosedPorts) -> bool:
    """Return True if a task with these closed ports can serve nobody.

    With another port or a domain, the service may still do its job. A container may be a shell.
    The node checks neither UDP ports nor ranges, so those may be open.
    """
    ports = spec.endpoint.ports
    if not (ports and closed.are_all) or has_site(spec) or is_container(spec):
        return False
    return all(p.protocol == api.PROTOCOL_TCP and p.target_port in closed.targets for p in ports)


def is_stopping(criteria: Criteria, task: api.Task) -> bool:
    return has_process(task) and not is_desired_running(task) and not criteria.is_node_down(task)


def judge_replica(criteria: Criteria, tasks: Sequence[api.Task]) -> Replica:
    """Judge a replica by the tasks of its slot, which are oldest first."""
    task = _choose_task(criteria, tasks)
    if not _is_wanted(criteria, task):
        return Replica(ReplicaState.STOPPED, next(filter(has_process, tasks), task))
    if _is_complete(criteria, task, tasks):
        return Replica(ReplicaState.COMPLETE, task)
    failure, streak = _find_failures(criteria, task, tasks)
    trial_ends_ns, is_checked = 0, task.meta.created_at_ns >= criteria.checked_since_ns
    is_checked = is_checked and not (criteria.forgives_broken_checks and _has_broken_check(tasks))
    if _has_ended_for_good(criteria, task):
        state = ReplicaState.GIVEN_UP
    elif task.status.state < api.TASK_STATE_ASSIGNED or criteria.is_node_down(task):
        state = ReplicaState.WAITING
    elif task.status.state != api.TASK_STATE_RUNNING or not is_desired_running(task):
        has_crashed = failure is not None and streak.failures
        state = ReplicaState.FAILING if has_crashed else ReplicaState.STARTING
    elif is_checked and not is_healthy(task, criteria.view.spec):
        state = ReplicaState.UNHEALTHY if runs_unhealthy(task) else ReplicaState.STARTING
    else:
        trial_ends_ns = _trial_ends_ns(criteria, task, streak)
        state = ReplicaState.ON_TRIAL if criteria.now_ns < trial_ends_ns else ReplicaState.HEALTHY
    return Replica(state, task, failure, streak, trial_ends_ns)


def has_outlived_failure(criteria: Criteria, replica: Replica) -> bool:
    """Return True if the replica has passed its trial, and runs far longer than its failed task.

    Its failures aren't forgotten yet, but they no longer suggest a crash loop.
    """
    if replica.state is not ReplicaState.HEALTHY or replica.failure is None:
        return False
    uptime_ns = criteria.now_ns - replica.task.running_at_ns
    return uptime_ns > _OUTLIVED_FACTOR * restart.lifetime_ns(replica.failure)


def _has_broken_check(tasks: Iterable[api.Task]) -> bool:
    containers = [task.status.container for task in tasks]
    has_failed_check = any(one.health == "unhealthy" for one in containers)
    return has_failed_check and not any(one.was_healthy for one in containers)


def _choose_task(criteria: Criteria, tasks: Sequence[api.Task]) -> api.Task:
    """Return the task that stands for the replica. It is usually the newest that should run."""
    if len(tasks) == 1:
        return tasks[0]
    # Tasks that had the newest spec before another spec replaced it belong to an earlier run.
    latest_run = list(takewhile(lambda task: not criteria.is_outdated(task), reversed(tasks)))
    for task in latest_run if criteria.must_complete else ():
        if task.status.state == api.TASK_STATE_COMPLETE:
            return task
    task = next(filter(is_desired_running, reversed(tasks)), tasks[-1])
    # If an update's task gives up, the old task that keeps running doesn't hide that.
    is_cover = latest_run and criteria.is_outdated(task)
    return tasks[-1] if is_cover and _has_ended_for_good(criteria, tasks[-1]) else task


def _is_wanted(criteria: Criteria, task: api.Task) -> bool:
    is_result = criteria.must_complete and is_terminal(task)
    if not (task.slot or is_result) and criteria.is_node_down(task):
        return False
    if is_desired_running(task):
        return True
    if task.desired_state == api.TASK_STATE_REMOVE or is_scaled_to_zero(criteria.view.spec):
        return False
    if criteria.is_left_as_is(task) and not is_result:
        return False
    awaits_restart = task.slot > 0 and criteria.is_failure(task)
    is_over = _has_ended_for_good(criteria, task)
    return (awaits_restart or is_over) and not criteria.is_outdated(task)


def _has_ended_for_good(criteria: Criteria, task: api.Task) -> bool:
    if criteria.must_complete and task.status.state == api.TASK_STATE_COMPLETE:
        return True
    return is_terminal(task) and not restart.should_restart(task, criteria.view.spec.task.restart)


def _is_complete(criteria: Criteria, task: api.Task, tasks: Sequence[api.Task]) -> bool:
    """Return True if the replica has done its work, for good or until its restart delay ends."""
    is_delayed = task.desired_state == api.TASK_STATE_READY and not is_terminal(task)
    if is_delayed and len(tasks) > 1 and not _has_ended_for_good(criteria, tasks[-2]):
        task = tasks[-2] if tasks[-2].revision == task.revision else task
    return task.status.state == api.TASK_STATE_COMPLETE and not criteria.is_failure(task)


def _find_failures(
    criteria: Criteria, task: api.Task, tasks: Sequence[api.Task]
) -> tuple[api.Task | None, FailureStreak]:
    """Return the `failure` and the `streak` of a replica that `task` stands for."""
    failed: list[api.Task] = []
    for other in reversed(tasks):
        if other.revision < task.revision or other.run != task.run:
            break
        if criteria.is_failure(other):
            failed.append(other)
            if restart.lifetime_ns(other) >= criteria.recovery_ns:
                break
        elif other is not task and (other.running_at_ns or other.revision == task.revision):
            break  # Somebody has stopped or replaced this task, so the earlier failures are over.
    if failed and task.status.state == api.TASK_STATE_RUNNING:
        quiet_since_ns = max(task.running_at_ns, restart.ended_at_ns(failed[0]))
        failed = [] if criteria.now_ns - quiet_since_ns >= criteria.recovery_ns else failed
    # The task's own count outlasts the history, but it leaves out exits with code 0.
    streak = restart.streak_of(task, criteria.now_ns)
    own = [other for other in failed if other.revision == task.revision]
    if len(own) > streak.failures:
        streak = FailureStreak(len(own))
    return next(iter(failed), None), streak


def _trial_ends_ns(criteria: Criteria, task: api.Task, streak: FailureStreak) -> int:
    """Return the time at which a running task has proved itself, or 0 if it needn't."""
    trial_ns = criteria.trial_ns
    is_suspect = streak.failures or task.slot in criteria.view.service.canary.slots
    if criteria.trial_max_ns < trial_ns and not is_suspect:
        trial_ns = 0 if task.status.container.health == "healthy" else int(criteria.trial_max_ns)
    return task.running_at_ns + trial_ns if trial_ns else 0
