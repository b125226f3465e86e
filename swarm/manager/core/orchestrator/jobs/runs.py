"""Begin, judge and end the runs of a scheduled job.

These functions change only the `Service` row that they are given, which must be a copy. jobs.py
then starts and stops the tasks.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets.sole_writers import describe_wait
from swarm.manager.core.orchestrator.jobs.job_code import choose_code
from swarm.manager.core.orchestrator.updates.depends_on import begin_wait, must_wait
from swarm.manager.core.scheduler.demand import demand_with_image
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.store import View, is_down
from swarm.model.limits import RUN_REASON_LENGTH_MAX
from swarm.model.messages import copy_with
from swarm.model.nodes.conditions import is_shutting_down
from swarm.model.services.modes import is_per_node, replicas_in
from swarm.model.services.restart import should_restart
from swarm.model.services.schedules import is_of_current_run, is_run_active
from swarm.model.services.tasks import has_failed, is_desired_running, slot_key, task_name
from swarm.model.text import ellipsis, join_lines

_NO_NODE = "no node can run it"


def begin_run(view: View, service: api.Service, now_ns: int, due_ns: int = 0) -> None:
    """Begin the next run with the last good code. A run that hasn't ended is stopped."""
    is_hanging = (
        is_run_active(service) and service.schedule.previous_run.state == api.RUN_STATE_STOPPED
    )
    if due_ns and is_hanging and not service.schedule.HasField("failed_run"):
        # One slow run is what `overlap=replace` is for. But this job may never finish.
        _end_run(
            service, api.RUN_STATE_FAILED, "it is the second in a row that didn't finish", now_ns
        )
    stop_run(service, "the next run replaced it", now_ns)
    old, code = copy_with(service), choose_code(view, service)
    service.schedule.previous_run.CopyFrom(old.run)
    service.run.CopyFrom(
        api.Run(
            number=old.run.number + 1,
            state=api.RUN_STATE_RUNNING,
            due_ns=due_ns,
            started_at_ns=now_ns,
            kept_release=code.kept_release,
        )
    )
    service.task_revision = code.revision
    spec = _spec_of_run(view, service)
    # The dependencies of a good release were met, and those of a failed one may never be.
    service.held = not code.kept_release and must_wait(view, old, service, spec)
    if service.held:
        begin_wait(view, service, spec)


def stop_run(service: api.Service, reason: str, now_ns: int) -> None:
    if is_run_active(service):
        _end_run(service, api.RUN_STATE_STOPPED, reason, now_ns)


def end_if_over(view: View, service: api.Service, now_ns: int) -> None:
    """Record the active run's result, once each of its replicas has completed or given up."""
    if not is_run_active(service):
        return
    if service.schedule.suspended:
        _end_run(service, api.RUN_STATE_STOPPED, "the job was scaled to 0", now_ns)
        return
    spec = _spec_of_run(view, service)
    failure, count = "", 0
    for task in _list_attempts(view, service, spec):
        if task is None or not _is_final(task, spec):
            return
        count += 1
        if has_failed(task):
            failure = _describe_failure(task)
    if not count and service.run.due_ns and _may_get_node(view, spec):
        return
    if failure or not count:
        _end_run(service, api.RUN_STATE_FAILED, failure or _NO_NODE, now_ns)
        return
    _end_run(service, api.RUN_STATE_SUCCEEDED, "", now_ns)
    if service.schedule.left_out.after_run < service.run.number:
        service.schedule.ClearField("left_out")


def end_unless_working(view: View, service: api.Service, now_ns: int) -> None:
    """End the active run if it is over, or if it is stuck and would block the next one."""
    end_if_over(view, service, now_ns)
    if not is_run_active(service):
        return
    spec = _spec_of_run(view, service)
    attempts = list(_list_attempts(view, service, spec))
    if not attempts:
        _end_run(service, api.RUN_STATE_FAILED, _NO_NODE, now_ns)
    for task in filter(None, attempts):
        if not _is_final(task, spec) and (reason := _why_stuck(view, service, task)):
            _end_run(service, api.RUN_STATE_FAILED, reason, now_ns)
            return


def _may_get_node(view: View, spec: api.ServiceSpec) -> bool:
    """Return True if a node that is away could run the job, as after a power cut."""
    demand = demand_with_image(view, spec)
    return any(
        node.spec.availability == api.NODE_AVAILABILITY_ACTIVE and demand.allows_node(node)
        for node in view.nodes()
        if node.status.state != api.NODE_STATE_READY or is_shutting_down(node)
    )


def _end_run(service: api.Service, state: api.RunState.ValueType, reason: str, now_ns: int) -> None:
    service.run.state, service.run.ended_at_ns = state, now_ns
    service.run.reason = ellipsis(join_lines(reason).rstrip("."), RUN_REASON_LENGTH_MAX)
    if state == api.RUN_STATE_FAILED:
        service.schedule.failed_run.CopyFrom(service.run)
    elif state == api.RUN_STATE_SUCCEEDED:
        service.schedule.ClearField("failed_run")


def _spec_of_run(view: View, service: api.Service) -> api.ServiceSpec:
    spec = view.spec(service.id, service.task_revision)
    assert spec is not None, "a service's task revision is never pruned"
    return spec


def _list_attempts(
    view: View, service: api.Service, spec: api.ServiceSpec
) -> Iterator[api.Task | None]:
    """Yield the task that got furthest for each replica of the run, or None if it has none yet."""

    def find_attempt(slot: int, node_id: str = "") -> api.Task | None:
        tasks = view.tasks_of_slot(service.id, slot, node_id)
        of_run = [task for task in tasks if is_of_current_run(service, task)]
        complete = [task for task in of_run if task.status.state == api.TASK_STATE_COMPLETE]
        return next(reversed(complete or of_run), None)

    if not is_per_node(spec):
        # The last replica starts last, so a caller soon finds one that is unfinished.
        yield from map(find_attempt, range(replicas_in(spec), 0, -1))
        return
    demand = demand_with_image(view, spec)
    for node in view.nodes():
        task = find_attempt(0, node.id)
        takes_part = task is not None and (is_desired_running(task) or _is_final(task, spec))
        if takes_part or why_unfit(node, demand) is None:
            yield task


def _is_final(task: api.Task, spec: api.ServiceSpec) -> bool:
    return task.status.state == api.TASK_STATE_COMPLETE or not should_restart(
        task, spec.task.restart
    )


def _why_stuck(view: View, service: api.Service, task: api.Task) -> str:
    """Return why an unfinished replica makes no progress, or "" if it may be working."""
    if has_failed(task) or task.failures:
        tasks = view.tasks_of_slot(*slot_key(task))
        failed = [one for one in tasks if has_failed(one) and is_of_current_run(service, one)]
        return _describe_failure(failed[-1] if failed else task)
    if task.status.state < api.TASK_STATE_ASSIGNED:
        return service.pending.message
    if wait := describe_wait(view, task):
        return f"{task_name(task)} {wait}"
    return f"the node of {task_name(task)} is down" if is_down(view.node(task.node_id)) else ""


def _describe_failure(task: api.Task) -> str:
    return task.status.err or f"{task_name(task)} failed"
