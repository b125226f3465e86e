"""Decide whether and when to restart a task, following Docker's --restart-* flags."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from swarm import api
from swarm.model.services import defaults
from swarm.model.services.modes import is_job, is_per_node, replicas_of
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import (
    SlotKey,
    has_ended_by_itself,
    has_failed,
    is_excused,
    is_terminal,
    slot_key,
)
from swarm.model.time.durations import NS_PER_SECOND

_START_NS = NS_PER_SECOND  # Scheduling and starting a task takes about this long.
# A replica has recovered from its failures once a task has run for this long.
RECOVERED_AFTER_NS = 60 * NS_PER_SECOND
# This many restarts in a row use the policy's own delay. Later ones back off.
_PLAIN_RESTARTS = 2
# More doublings than this exceed every limit that a duration can express.
_DOUBLINGS_MAX = 64


class FailureStreak(NamedTuple):
    """The number of a replica's tasks that failed in a row, and the time of the first failure."""

    failures: int = 0
    since_ns: int = 0


def should_restart(task: api.Task, policy: api.RestartPolicy) -> bool:
    """Return True if the restart policy allows this task to be replaced.

    The policy applies only to tasks that completed, failed or were rejected. The restart window is
    measured back from when the task ended, so the result doesn't depend on the current time.
    """
    if is_excused(task) or not has_ended_by_itself(task):
        return True
    if policy.condition == api.RESTART_CONDITION_NONE:
        return False
    completed = task.status.state == api.TASK_STATE_COMPLETE
    if policy.condition == api.RESTART_CONDITION_ON_FAILURE and completed:
        return False
    if not policy.max_attempts:
        return True
    return _count_attempts(task, policy) < policy.max_attempts


def has_run(service: api.Service, spec: api.ServiceSpec, tasks: Iterable[api.Task]) -> bool:
    """Return True if all of a service's tasks have finished and none will be restarted."""
    of_service = list(tasks)
    if not all(map(is_terminal, of_service)):
        return False
    if is_scheduled(service):
        return service.schedule.suspended
    if service.run_skipped:
        return True
    last = furthest_per_slot(t for t in of_service if t.revision == service.task_revision)
    done = [
        task
        for task in last
        if (is_job(spec) and task.status.state == api.TASK_STATE_COMPLETE)
        or not should_restart(task, spec.task.restart)
    ]
    if is_per_node(spec):
        return 0 < len(done) == len(last)
    return len(done) >= replicas_of(service, spec)


def furthest_per_slot(tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return one task per replica, preferring a completed task and otherwise the newest."""
    slots: dict[SlotKey, api.Task] = {}
    for task in sorted(tasks, key=lambda task: (task.meta.created_at_ns, task.id)):
        known = slots.get(slot_key(task))
        if known is None or known.status.state != api.TASK_STATE_COMPLETE:
            slots[slot_key(task)] = task
    return sorted(slots.values(), key=lambda task: (task.slot, task.node_id))


def delay_ns(policy: api.RestartPolicy) -> int:
    """Return the policy's restart delay, or the default if it has none."""
    return policy.delay_ns if policy.HasField("delay_ns") else defaults.RESTART_DELAY_NS


def backoff_ns(policy: api.RestartPolicy, failures: int, limit_ns: int) -> int:
    """Return the restart delay after this many failures in a row, such as 5, 5, 10, 20 and 40 s.

    The delay doubles up to `limit_ns`, and a delay of 0 grows from one second. With `max_attempts`
    it stays constant, because the attempts would otherwise not fit into their window.
    """
    delay = delay_ns(policy)
    if failures <= _PLAIN_RESTARTS or policy.max_attempts:
        return delay
    doublings = min(failures - _PLAIN_RESTARTS, _DOUBLINGS_MAX)
    return max(delay, min((delay or NS_PER_SECOND // 2) << doublings, limit_ns))


def streak_of(task: api.Task, now_ns: int) -> FailureStreak:
    """Return the replica's failures in a row, up to and including this task.

    An exit code of 0 or a long run ends a streak. The loss of a node neither ends nor extends it.
    """
    until_ns = ended_at_ns(task) if is_terminal(task) else now_ns
    has_recovered = 0 < task.running_at_ns <= until_ns - RECOVERED_AFTER_NS
    streak = FailureStreak()
    if not has_recovered and task.status.state != api.TASK_STATE_COMPLETE:
        streak = FailureStreak(task.failures, task.failing_since_ns)
    if has_failed(task):
        return FailureStreak(streak.failures + 1, streak.since_ns or until_ns)
    return streak


def first_failure(tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the task that began a replica's failures in a row. `tasks` are oldest first."""
    since_ns = tasks[-1].failing_since_ns
    earlier = (task for task in reversed(tasks) if task.failing_since_ns != since_ns)
    return next(filter(has_failed, earlier), None) if since_ns else None


def restarts_after(task: api.Task, policy: api.RestartPolicy, now_ns: int) -> list[int]:
    """Return the recent restart timestamps to store on the task's replacement."""
    if not policy.max_attempts:
        return []
    if is_excused(task):
        return list(task.restarts_at_ns)
    return [*task.restarts_at_ns, now_ns][-policy.max_attempts :]


def is_window_too_short(policy: api.RestartPolicy) -> bool:
    """Return True if the restart window is too short for `max_attempts` to ever be reached.

    With such a policy, Docker restarts the task forever (swarmkit#2936).
    """
    delay = delay_ns(policy)
    return delay > 0 and 0 < policy.window_ns <= policy.max_attempts * (delay + _START_NS)


def _count_attempts(task: api.Task, policy: api.RestartPolicy) -> int:
    if not policy.window_ns:
        return len(task.restarts_at_ns)
    window_ns = policy.window_ns
    if is_window_too_short(policy):
        window_ns += policy.max_attempts * delay_ns(policy)
    since = ended_at_ns(task) - window_ns
    return sum(at > since for at in task.restarts_at_ns)


def lifetime_ns(task: api.Task) -> int:
    """Return how long an ended task has run."""
    return ended_at_ns(task) - task.running_at_ns if task.running_at_ns else 0


def ended_at_ns(task: api.Task) -> int:
    """Return the task's end time, using the leader's timestamp if the worker's clock is off."""
    said_ns, stored_ns = task.status.timestamp_ns, task.meta.updated_at_ns
    began_ns = max(task.running_at_ns, task.meta.created_at_ns)
    return said_ns if not stored_ns or began_ns <= said_ns <= stored_ns else stored_ns
