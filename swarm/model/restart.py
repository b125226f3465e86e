"""Decide whether and when to restart a task, following Docker's --restart-* flags."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model import defaults
from swarm.model.modes import is_job
from swarm.model.tasks import SlotKey, is_terminal, slot_key
from swarm.model.units import NS_PER_SECOND

_START_NS = NS_PER_SECOND  # Scheduling and starting a task takes about this long.


def should_restart(task: api.Task, policy: api.RestartPolicy) -> bool:
    """Return True if the restart policy allows this task to be replaced.

    The policy applies only to tasks that completed, failed or were rejected. The restart window is
    measured back from when the task ended, so the result doesn't depend on the current time.
    """
    if task.status.state not in (
        api.TASK_STATE_COMPLETE,
        api.TASK_STATE_FAILED,
        api.TASK_STATE_REJECTED,
    ):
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
    last = furthest_per_slot(t for t in of_service if t.revision == service.task_revision)
    done = [
        task
        for task in last
        if (is_job(spec) and task.status.state == api.TASK_STATE_COMPLETE)
        or not should_restart(task, spec.task.restart)
    ]
    match spec.WhichOneof("mode"):
        case "replicated":
            return len(done) >= spec.replicated.replicas
        case "replicated_job":
            return len(done) >= spec.replicated_job.total_completions
        case _:
            return 0 < len(done) == len(last)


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


def restarts_after(task: api.Task, policy: api.RestartPolicy, now_ns: int) -> list[int]:
    """Return the recent restart timestamps to store on the task's replacement."""
    if not policy.max_attempts:
        return []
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
    since = _ended_at_ns(task) - window_ns
    return sum(at > since for at in task.restarts_at_ns)


def _ended_at_ns(task: api.Task) -> int:
    """Return the task's end time, using the leader's timestamp if the worker's clock is off."""
    said_ns, stored_ns = task.status.timestamp_ns, task.meta.updated_at_ns
    began_ns = max(task.running_at_ns, task.meta.created_at_ns)
    return said_ns if not stored_ns or began_ns <= said_ns <= stored_ns else stored_ns
