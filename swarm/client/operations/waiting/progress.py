"""Put a service's health into words, for the commands that wait for it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from swarm import api
from swarm.model.docker.enum_names import TASK_STATE
from swarm.model.services.health import (
    Criteria,
    Phase,
    Replica,
    ReplicaState,
    ServiceHealth,
    is_stopping,
    judge_service,
)
from swarm.model.services.modes import is_per_node
from swarm.model.services.schedules import describe_schedule, is_scheduled
from swarm.model.services.tasks import is_terminal, runs_unhealthy, slot_key, why_ended
from swarm.model.services.updates import is_rolling_back
from swarm.model.text import blank_unprintable, join_lines, truncate_id
from swarm.model.time.durations import NS_PER_SECOND, format_duration

_STILL_STOPPING = "waiting for the previous task to stop"


class SlotProgress(NamedTuple):
    """One task's progress, labeled by replica ("2/3") or node ID."""

    name: str
    state: str = ""
    error: str = ""


class ServiceProgress(NamedTuple):
    """A snapshot of a service's progress.

    `running` counts running tasks, or completed tasks for a job. `active` counts a job's running
    tasks. `message` explains why tasks are pending, and `rollback_message` why the update is
    rolling back. `verify_seconds` is the time left to check that all tasks stay up. `schedule`
    describes a scheduled job, whose tasks aren't awaited. The nodes in `preparing_node_ids` are
    getting the service's `image`, or creating a container from it.
    """

    running: int
    total: int
    slots: Sequence[SlotProgress] = ()
    message: str = ""
    rollback: bool = False
    rollback_message: str = ""
    job: bool = False
    active: int = 0
    active_max: int = 0
    verify_seconds: int | None = None
    schedule: str = ""
    image: str = ""
    waits_for: Sequence[str] = ()
    preparing_node_ids: Sequence[str] = ()


class Convergence(NamedTuple):
    """The progress of a service towards its desired state.

    `failure` is the latest error from a replica that isn't running. `ended` says why the service
    will never converge, for example because a job has given up. Both may be empty. `warnings` say
    what is amiss even if the service converges, and `advice` what could be better in its spec.
    `canary` isn't empty if the update has only come as far as a canary lets it, and says how to
    continue.
    """

    view: ServiceProgress
    converged: bool
    health: ServiceHealth
    failure: str = ""
    ended: str = ""
    warnings: Sequence[str] = ()
    advice: Sequence[str] = ()
    canary: str = ""


def progress_of(criteria: Criteria, tasks: Sequence[api.Task]) -> Convergence:
    """Judge a service by its tasks, which are oldest first, and describe the result."""
    service, health = criteria.view.service, judge_service(criteria, tasks)
    is_undoing = service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
    view = ServiceProgress(
        running=health.up,
        total=health.total,
        slots=_describe_slots(criteria, health, tasks),
        message=_describe_wait(criteria, health, tasks),
        rollback=is_rolling_back(service),
        rollback_message=service.update.message if is_undoing else "",
        job=criteria.must_complete or service.run_skipped,
        verify_seconds=_verify_s(criteria, health),
        schedule=describe_schedule(service),
        waits_for=criteria.view.waits_for,
        image=criteria.view.spec.task.container.image,
        preparing_node_ids=[
            replica.task.node_id
            for replica in health.replicas
            if replica.task.status.state == api.TASK_STATE_PREPARING
        ],
    )
    if view.job and not is_per_node(criteria.view.spec):
        concurrent_max = criteria.view.spec.replicated_job.max_concurrent or health.total
        view = view._replace(
            active=sum(not is_terminal(replica.task) for replica in health.replicas),
            active_max=min(health.total - health.up, concurrent_max),
        )
    failures = (_describe_restart(replica) for replica in health.replicas)
    return Convergence(
        view,
        converged=health.phase is Phase.CONVERGED,
        health=health,
        failure=next(filter(None, failures), ""),
        ended=_why_hopeless(criteria, health),
        warnings=list(_find_warnings(criteria, health)),
        advice=list(_describe_broken_check(service.name, health)),
    )


def _why_hopeless(criteria: Criteria, health: ServiceHealth) -> str:
    """Return an error if waiting for the service wouldn't help."""
    view, name = criteria.view, criteria.view.service.name
    if health.phase is Phase.QUARANTINED:
        return f"service {name}: {view.service.quarantine.reason}"
    if health.phase is Phase.GIVEN_UP:
        task = next(one.task for one in health.replicas if one.state is ReplicaState.GIVEN_UP)
        return (
            f"Service {name}: a task ended and won't be restarted ({why_ended(task.status)}). "
            f"See `swarmctl service logs {name}`, or run it again with "
            f"`swarmctl service update --force {name}`."
        )
    is_placed = any(
        one.state is not ReplicaState.WAITING and not criteria.is_left_as_is(one.task)
        for one in health.replicas
    )
    if health.phase is not Phase.UNPLACED or is_placed:
        return ""
    if view.no_network:
        return (
            f"Service {name} can't start, because {view.no_network}. Its tasks wait until a "
            "node can run them."
        )
    if view.no_node and is_per_node(view.spec):
        return (
            f"Service {name} can't start: {view.no_node.rstrip('.')}. It starts as soon as a node "
            f"can run it. See `swarmctl explain service {name}`."
        )
    return ""


def _describe_broken_check(name: str, health: ServiceHealth) -> Iterable[str]:
    if health.phase is Phase.CONVERGED and any(runs_unhealthy(one.task) for one in health.replicas):
        hint = f"See `swarmctl explain service {name}`."
        yield f"Service {name} runs, but fails its health check. {hint}"


def _find_warnings(criteria: Criteria, health: ServiceHealth) -> Iterable[str]:
    service = criteria.view.service
    advice = f"See `swarmctl explain service {service.name}`."
    yield from describe_port_faults(criteria.view)
    if any(criteria.is_left_as_is(replica.task) for replica in health.replicas):
        yield (
            f"Some nodes keep the old version of service {service.name}, because they can't take "
            f"the new one. {advice}"
        )
    if health.phase is Phase.CONVERGED and health.up < health.total and not is_scheduled(service):
        yield (
            f"Service {service.name} runs only {health.up} of {health.total} tasks, because no "
            f"node can take more. {advice}"
        )


def describe_port_faults(service: api.ServiceView) -> list[str]:
    """Return a warning for each node that can't listen on one of the service's published ports."""
    return [
        f"service {service.service.name}: {fault}. Fix that, or publish another port."
        for fault in service.port_faults
    ]


def _verify_s(criteria: Criteria, health: ServiceHealth) -> int | None:
    """Return how long the tasks must still stay up, or None unless that is all that's left."""
    if health.phase is Phase.ON_TRIAL:
        return math.ceil((health.trial_ends_ns - criteria.now_ns) / NS_PER_SECOND)
    if health.phase is not Phase.UPDATING or criteria.must_complete:
        return None
    spec = criteria.view.spec
    config = spec.rollback if is_rolling_back(criteria.view.service) else spec.update
    return math.ceil(config.monitor_ns / NS_PER_SECOND)


def _describe_wait(criteria: Criteria, health: ServiceHealth, tasks: Iterable[api.Task]) -> str:
    """Say what the service waits for, or why its tasks have no node."""
    view = criteria.view
    if health.phase is Phase.STOPPING:
        count = sum(is_stopping(criteria, task) for task in tasks)
        return f"waits for {count} {'container' if count == 1 else 'containers'} to stop"
    if view.waits_for:
        return f"waits for {' and '.join(view.waits_for)}"
    starting = (one.task for one in health.replicas if one.state is ReplicaState.STARTING)
    if any(task.status.state == api.TASK_STATE_RUNNING for task in starting):
        return "waits for its health check"
    return view.no_node or view.service.pending.message


def _describe_restart(replica: Replica) -> str:
    """Say why a replica has failed, or return "" if it works."""
    if replica.failure is None or not replica.is_broken:
        return ""
    outcome = "" if replica.state is ReplicaState.GIVEN_UP else ", so it is restarted"
    return replica.failure.status.err or f"{why_ended(replica.failure.status)}{outcome}"


def _describe_slots(
    criteria: Criteria, health: ServiceHealth, tasks: Iterable[api.Task]
) -> list[SlotProgress]:
    """Build one progress line per replica, numbered from 1."""
    is_global = is_per_node(criteria.view.spec)
    stopping = {slot_key(task) for task in tasks if is_stopping(criteria, task)}
    shown: list[SlotProgress] = []
    for number, replica in enumerate(health.replicas, start=1):
        task, error = replica.task, replica.task.status.err
        if task.desired_state == api.TASK_STATE_READY and not error:
            error = _STILL_STOPPING if slot_key(task) in stopping else _describe_restart(replica)
        name = truncate_id(task.node_id) if is_global else f"{number}/{health.total}"
        shown.append(SlotProgress(name, TASK_STATE.name_of(task.status.state), error))
    if not (is_global or criteria.view.service.run_skipped):
        missing = range(len(shown) + 1, health.total + 1)
        shown += [SlotProgress(f"{number}/{health.total}") for number in missing]
    return shown


def describe_status(progress: Convergence) -> str:
    """Return a line about a service, such as "1 of 2 new replicas run, starting"."""
    view, health = progress.view, progress.health
    if view.schedule:
        return view.schedule
    if health.phase is Phase.HELD:
        return f"waiting for {' and '.join(view.waits_for)}" if view.waits_for else view.message
    if problem := describe_problem(progress):
        return problem
    has_ended = {replica.state for replica in health.replicas} == {ReplicaState.COMPLETE}
    count = f"{view.running} of {view.total}"
    if view.job or has_ended:
        is_skipped = progress.converged and view.total and not health.replicas
        return "not run again" if is_skipped else f"{count} completed"
    if progress.converged:
        return f"{count} running, with a canary" if progress.canary else f"{count} running"
    step = next((one.error or one.state for one in view.slots if one.state != "running"), "")
    if view.verify_seconds is not None:
        step = f"checking for {view.verify_seconds} s that they stay up"
    return ", ".join(filter(None, (f"{count} new replicas run", view.message or step)))


def describe_problem(progress: Convergence) -> str:
    """Say in one line why a service doesn't get on, or return "" if it does."""
    view = progress.view
    unplaced = view.message if progress.health.phase is Phase.UNPLACED else ""
    paused = "the update is paused" if progress.health.phase is Phase.PAUSED else ""
    text = "rolling back" if view.rollback_message else progress.failure or paused or unplaced
    return "" if progress.converged else blank_unprintable(join_lines(text))


def timeout_message(name: str, seen: Convergence, timeout_s: float) -> str:
    view = seen.view
    errors = [slot.error for slot in view.slots if slot.error]
    is_at_work = view.job and any(slot.state == "running" for slot in view.slots)
    usual = "it runs, but hasn't ended" if is_at_work else "tasks are still starting"
    reason = view.message or next(iter(errors), seen.failure) or usual
    waited = format_duration(int(timeout_s * NS_PER_SECOND))
    done = "complete" if view.job else "running"
    why = join_lines(reason).rstrip(".")
    return (
        f"Service {name} is not ready after {waited}: {view.running} of {view.total} tasks "
        f"are {done}: {why}. It keeps trying. See `swarmctl explain service {name}`."
    )
