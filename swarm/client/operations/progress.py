"""Judge from one reading of a service and its tasks how far it is from its desired state."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from swarm import api
from swarm.model.docker.enum_names import TASK_STATE
from swarm.model.modes import desired_tasks, is_job, is_per_node, is_scaled_to_zero, replicas_of
from swarm.model.restart import furthest_per_slot, should_restart
from swarm.model.schedules import describe_schedule, has_times, is_of_current_run, is_scheduled
from swarm.model.tasks import (
    SlotKey,
    has_failed,
    has_process,
    is_desired_running,
    is_terminal,
    slot_key,
)
from swarm.model.units import NS_PER_SECOND, format_duration, truncate_id
from swarm.model.updates import in_progress, is_rolling_back

_COMPLETED = (api.UPDATE_STATE_COMPLETED, api.UPDATE_STATE_ROLLBACK_COMPLETED)
_STILL_STOPPING = "waiting for the previous task to stop"
_EXITED_ZERO = "its command ended with exit code 0, so it is restarted"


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
    describes a scheduled job, whose tasks aren't awaited.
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


class Convergence(NamedTuple):
    """The progress of a service towards its desired state.

    `failure` is the latest error from a replica that isn't running. `ended` says why the service
    will never converge, for example because a job has given up. Both may be empty. `warnings` say
    what is amiss even if the service converges. `canary` isn't empty if the update has only come as
    far as a canary lets it, and says how to continue.
    """

    view: ServiceProgress
    converged: bool
    failure: str = ""
    ended: str = ""
    warnings: Sequence[str] = ()
    canary: str = ""


def check_convergence(
    service: api.ServiceView,
    tasks: Iterable[api.Task],
    *,
    left_as_is: Collection[str] = (),
    must_complete: bool = False,
    any_version: bool = False,
) -> Convergence:
    """Compute a service's progress from its tasks on nodes that aren't down.

    A service has converged when no update is in progress, every desired task runs the current spec,
    and the tasks of removed replicas have stopped. A one-off task that has completed counts too.
    `left_as_is` holds the IDs of tasks that may keep an older spec. Unschedulable tasks are ignored
    once an update has completed. With `must_complete`, the service is judged like a job.
    With `any_version`, tasks that run an older spec count as up to date.

    A paused or rolled back update isn't judged here. `DeploymentMonitor` does that.
    """
    all_tasks, name = _without_earlier_runs(service.service, tasks), service.service.name
    as_job = must_complete or is_job(service.spec)
    if service.service.run_skipped:
        total = replicas_of(service.service, service.spec)
        return Convergence(ServiceProgress(total, total, job=True), converged=True)
    if any_version:
        left_as_is = {task.id for task in all_tasks}
    if is_scheduled(service.service):
        return _check_schedule(service.service)
    if as_job:
        seen = check_job(service, all_tasks)
    else:
        seen = _check_service(service, all_tasks, left_as_is, any_version=any_version)
    if service.service.HasField("quarantine"):
        return seen._replace(ended=f"service {name}: {service.service.quarantine.reason}")
    if nowhere := _why_nothing_runs(service, all_tasks, as_job=as_job):
        return seen._replace(converged=False, ended=nowhere)
    if service.service.held and not (is_scaled_to_zero(service.spec) or any_version):
        return seen._replace(converged=False, ended="")
    if seen.converged and (count := _count_surplus(all_tasks)):
        message = f"waits for {count} {'container' if count == 1 else 'containers'} to stop"
        return seen._replace(converged=False, view=seen.view._replace(message=message))
    return seen


def _check_schedule(service: api.Service) -> Convergence:
    """Judge a scheduled job. No change runs it, so it converges once its next run is planned."""
    view = ServiceProgress(0, 0, job=True, schedule=describe_schedule(service))
    if service.HasField("quarantine"):
        return Convergence(
            view, False, ended=f"service {service.name}: {service.quarantine.reason}"
        )
    return Convergence(view, bool(service.schedule.next_ns) or not has_times(service.schedule))


def _without_earlier_runs(service: api.Service, tasks: Iterable[api.Task]) -> list[api.Task]:
    """Leave out the ended tasks that had the current spec before another spec replaced it."""
    all_tasks = list(tasks)
    others = (task for task in all_tasks if task.revision != service.task_revision)
    replaced_ns_by_slot = {
        slot_key(task): task.meta.created_at_ns for task in _one_per_slot(others)
    }
    return [
        task
        for task in all_tasks
        if task.revision != service.task_revision
        or not is_terminal(task)
        or task.meta.created_at_ns >= replaced_ns_by_slot.get(slot_key(task), 0)
    ]


def _why_nothing_runs(service: api.ServiceView, tasks: Iterable[api.Task], *, as_job: bool) -> str:
    """Return an error if the service's spec runs nowhere, and waiting wouldn't change that.

    A global service whose constraints match no node isn't an error, because it is meant for nodes
    that get their labels later.
    """
    name, revision = service.service.name, service.service.task_revision
    has_run = (api.TASK_STATE_RUNNING, api.TASK_STATE_COMPLETE)
    if any(t.revision == revision and (t.status.state in has_run or has_process(t)) for t in tasks):
        return ""
    if service.no_network:
        return (
            f"Service {name} can't start, because {service.no_network}. Its tasks wait until a "
            "node can run them."
        )
    is_for_later = service.constraints_unmet and not as_job
    if not (service.no_node and is_per_node(service.spec)) or is_for_later:
        return ""
    return (
        f"Service {name} can't start: {service.no_node.rstrip('.')}. It starts as soon as a node "
        f"can run it. See `swarmctl explain service {name}`."
    )


def _check_service(
    service: api.ServiceView,
    all_tasks: Sequence[api.Task],
    left_as_is: Collection[str],
    *,
    any_version: bool,
) -> Convergence:
    wanted = [task for task in all_tasks if is_desired_running(task)]
    is_global = service.spec.HasField("global_service")
    newest = service.service.task_revision
    of_spec = [task for task in all_tasks if task.revision == newest or task.id in left_as_is]
    current = _one_per_slot(filter(is_desired_running, of_spec))
    over = _not_restarted(service, of_spec, current)
    done = [task for task in over if _ran_once(service, task)]
    shown = sorted([*current, *done], key=lambda task: (task.slot, task.node_id))
    slots_in_use = {slot_key(task) for task in (*wanted, *done)}
    total = desired_tasks(service.service, service.spec, len(slots_in_use))
    running = sum(task.status.state == api.TASK_STATE_RUNNING for task in current)
    slots = _slot_views(
        shown, total, is_global, _exit_reasons(of_spec) | _stopping_slots(all_tasks)
    )
    update = service.service.update
    is_updating = in_progress(service.service) and not any_version
    pending = service.service.pending.message
    unplaced = _count_unplaced(current) if running and pending and update.state in _COMPLETED else 0
    all_run = running + unplaced == len(wanted)
    is_to_come = is_global and not total and not service.no_node
    failed = [task for task in over if task not in done] if total or is_global else []
    settled = all_run and running + unplaced + len(done) == total and not is_to_come
    is_undoing = update.state == api.UPDATE_STATE_ROLLBACK_STARTED
    view = ServiceProgress(
        running=running + len(done),
        total=total,
        slots=slots,
        message=_waiting_note(service),
        rollback=is_rolling_back(service.service),
        rollback_message=update.message if is_undoing else "",
        verify_seconds=_monitor_s(service) if settled and is_updating else None,
    )
    converged = settled and not is_updating
    failure = "" if converged else _last_failure(of_spec, current)
    has_given_up = failed and all_run and running + len(over) >= total
    if has_given_up and not (converged or is_updating):
        return Convergence(view, False, failure, _describe_giving_up(service, failed[0]))
    return Convergence(view, converged, failure)


def _describe_giving_up(service: api.ServiceView, task: api.Task) -> str:
    name = service.service.name
    return (
        f"Service {name}: a task ended and won't be restarted "
        f"({task.status.err or task.status.message}). See `swarmctl service logs {name}`, or "
        f"run it again with `swarmctl service update --force {name}`."
    )


def _count_surplus(tasks: Sequence[api.Task]) -> int:
    """Return how many containers still run although their replica was removed."""
    in_use = {slot_key(task) for task in tasks if is_desired_running(task)}
    return sum(has_process(task) and slot_key(task) not in in_use for task in tasks)


def progress_of(
    service: api.ServiceView,
    tasks: Iterable[api.TaskView],
    *,
    must_complete: bool = False,
    any_version: bool = False,
) -> Convergence:
    """Compute a service's progress from a manager's ServiceView and TaskView messages."""
    views, name = list(tasks), service.service.name
    left_as_is = {view.task.id for view in views if view.left_as_is}
    seen = check_convergence(
        service,
        known_tasks(views),
        left_as_is=left_as_is,
        must_complete=must_complete,
        any_version=any_version,
    )
    warnings = describe_port_faults(service)
    if any(view.left_as_is and is_desired_running(view.task) for view in views):
        warnings.append(
            f"Some nodes keep the old version of service {name}, because they can't take the new "
            f"one. See `swarmctl explain service {name}`."
        )
    return seen._replace(warnings=warnings)


def describe_port_faults(service: api.ServiceView) -> list[str]:
    """Return a warning for each node that can't listen on one of the service's published ports."""
    return [
        f"service {service.service.name}: {fault}. Fix that, or publish another port."
        for fault in service.port_faults
    ]


def known_tasks(tasks: Iterable[api.TaskView]) -> list[api.Task]:
    """Filter out unfinished tasks whose node is down, since their state is unknown."""
    return [v.task for v in tasks if not v.node_down or is_terminal(v.task)]


def _not_restarted(
    service: api.ServiceView, tasks: Iterable[api.Task], current: Iterable[api.Task]
) -> list[api.Task]:
    """Return the final task of every replica that has stopped for good."""
    filled = {slot_key(task) for task in current}
    ended = [
        task
        for task in tasks
        if task.desired_state == api.TASK_STATE_SHUTDOWN and slot_key(task) not in filled
    ]
    return [t for t in _one_per_slot(ended) if not should_restart(t, service.spec.task.restart)]


def _ran_once(service: api.ServiceView, task: api.Task) -> bool:
    to_run_on = service.spec.task.restart.condition == api.RESTART_CONDITION_ANY
    return task.status.state == api.TASK_STATE_COMPLETE and not to_run_on


def check_job(service: api.ServiceView, tasks: Iterable[api.Task]) -> Convergence:
    """Compute a job's progress. A job converges when all replicas of its latest run complete."""
    of_iteration = [task for task in tasks if is_of_current_run(service.service, task)]
    per_node = is_per_node(service.spec)
    current = furthest_per_slot(of_iteration)
    total = len(current) if per_node else replicas_of(service.service, service.spec)
    complete = sum(task.status.state == api.TASK_STATE_COMPLETE for task in current)
    active = [
        task
        for task in current
        if is_desired_running(task) and task.status.state < api.TASK_STATE_COMPLETE
    ]
    concurrent_max = service.spec.replicated_job.max_concurrent or total
    view = ServiceProgress(
        running=complete,
        total=total,
        slots=_slot_views(current, total, per_node),
        message=_waiting_note(service),
        job=True,
        active=0 if per_node else len(active),
        active_max=0 if per_node else min(total - complete, concurrent_max),
    )
    is_to_come = per_node and not total
    if complete >= total and not is_to_come and not in_progress(service.service):
        return Convergence(view, converged=True)
    policy = service.spec.task.restart
    lost = [
        task for task in current if total and has_failed(task) and not should_restart(task, policy)
    ]
    ended = _describe_giving_up(service, lost[0]) if lost else ""
    return Convergence(view, False, _last_failure(of_iteration, active), ended)


def _monitor_s(service: api.ServiceView) -> int:
    back = is_rolling_back(service.service)
    config = service.spec.rollback if back else service.spec.update
    return -(-config.monitor_ns // NS_PER_SECOND)


def _waiting_note(service: api.ServiceView) -> str:
    """Return the dependencies that the service waits for, or why its tasks have no node."""
    if service.waits_for:
        return f"waits for {' and '.join(service.waits_for)}"
    return service.no_node or service.service.pending.message


def _last_failure(tasks: Iterable[api.Task], current: Iterable[api.Task]) -> str:
    """Return the most recent error among the replicas that aren't running."""
    running = {slot_key(task) for task in current if task.status.state == api.TASK_STATE_RUNNING}
    failed = [task for task in tasks if why_ended(task) and slot_key(task) not in running]
    last = max(failed, key=lambda task: task.status.timestamp_ns, default=None)
    return why_ended(last) if last is not None else ""


def why_ended(task: api.Task) -> str:
    """Return the task's error, or a note that it exited with code 0 and will be restarted."""
    return task.status.err or (_EXITED_ZERO if task.status.state == api.TASK_STATE_COMPLETE else "")


def _exit_reasons(tasks: Iterable[api.Task]) -> dict[SlotKey, str]:
    """Return the most recent exit reason of each replica."""
    ended = (task for task in tasks if is_terminal(task))
    by_time = sorted(ended, key=lambda task: task.status.timestamp_ns)
    return {slot_key(task): why_ended(task) for task in by_time}


def _stopping_slots(tasks: Iterable[api.Task]) -> dict[SlotKey, str]:
    """Return a progress message for each replica whose old task is still shutting down."""
    return {
        slot_key(task): _STILL_STOPPING
        for task in tasks
        if task.desired_state > api.TASK_STATE_RUNNING
        and task.status.state <= api.TASK_STATE_RUNNING
    }


def _count_unplaced(tasks: Iterable[api.Task]) -> int:
    """Return how many tasks have no node to run on."""
    return sum(
        task.status.state < api.TASK_STATE_ASSIGNED and task.desired_state == api.TASK_STATE_RUNNING
        for task in tasks
    )


def _one_per_slot(tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return each replica's newest task, in replica order."""
    oldest_first = sorted(tasks, key=lambda task: (task.meta.created_at_ns, task.id))
    newest = {slot_key(task): task for task in oldest_first}
    return [newest[slot] for slot in sorted(newest)]


def _slot_views(
    tasks: Sequence[api.Task],
    total: int,
    is_global: bool,
    ends: Mapping[SlotKey, str] = MappingProxyType({}),
) -> list[SlotProgress]:
    """Build one progress line per replica, numbered from 1.

    A replica that is waiting to restart shows its last exit reason, taken from `ends`.
    """
    shown: list[SlotProgress] = []
    for number, task in enumerate(tasks, start=1):
        name = truncate_id(task.node_id) if is_global else f"{number}/{total}"
        is_held = task.desired_state == api.TASK_STATE_READY
        error = task.status.err or (ends.get(slot_key(task), "") if is_held else "")
        shown.append(SlotProgress(name, TASK_STATE.name_of(task.status.state), error))
    if not is_global:
        missing = range(len(tasks) + 1, total + 1)
        shown += [SlotProgress(f"{number}/{total}") for number in missing]
    return shown


def timeout_message(name: str, seen: Convergence, timeout_s: float) -> str:
    view = seen.view
    errors = [slot.error for slot in view.slots if slot.error]
    is_at_work = view.job and any(slot.state == "running" for slot in view.slots)
    usual = "it runs, but hasn't ended" if is_at_work else "tasks are still starting"
    reason = view.message or next(iter(errors), seen.failure) or usual
    waited = format_duration(int(timeout_s * NS_PER_SECOND))
    done = "complete" if view.job else "running"
    why = " ".join(reason.split()).rstrip(".")
    return (
        f"Service {name} is not ready after {waited}: {view.running} of {view.total} tasks "
        f"are {done}: {why}. It keeps trying. See `swarmctl explain service {name}`."
    )
