"""Judge whether a stack's release has succeeded, by the services and tasks in the store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from swarm import api
from swarm.manager.core.allocator.revision import run_the_same
from swarm.manager.core.orchestrator.depends_on import is_of_latest_run
from swarm.manager.core.store import View
from swarm.model import defaults
from swarm.model.messages import copy_with
from swarm.model.modes import is_job, is_per_node, is_scaled_to_zero, replicas_in
from swarm.model.schedules import is_scheduled
from swarm.model.settings import has_schedule
from swarm.model.tasks import has_failed, is_desired_running, slot_key
from swarm.model.updates import awaited_to_complete, has_canary, in_progress, is_paused

_SUCCEEDED = api.ReleaseResult(state=api.RELEASE_STATE_SUCCEEDED)


def result_of(view: View, release: api.Release) -> api.ReleaseResult:
    """Return the release's stored result, or else judge it by the present state."""
    if release.HasField("result"):
        return release.result
    specs = specs_of(view, release)
    if specs and all(map(is_scaled_to_zero, specs.values())):
        # `compose create` proves nothing, and a rollback to its release would stop the stack.
        return api.ReleaseResult(state=api.RELEASE_STATE_UNFINISHED, reason="it started nothing")
    one_shots = one_shot_names(specs)
    results = [
        _judge_service(view, entry, specs[entry.name], is_one_shot=entry.name in one_shots)
        for entry in release.services
        if entry.name in specs
    ]
    failed = (result for result in results if result.state == api.RELEASE_STATE_FAILED)
    return next(failed, None) or next((r for r in results if r != _SUCCEEDED), _SUCCEEDED)


def specs_of(view: View, release: api.Release) -> dict[str, api.ServiceSpec]:
    """Map the name of each of the release's services to the spec that it had then."""
    specs = {entry.name: view.spec(entry.service_id, entry.revision) for entry in release.services}
    return {name: spec for name, spec in specs.items() if spec is not None}


def one_shot_names(specs: Mapping[str, api.ServiceSpec]) -> set[str]:
    """Return the names of the services that a deployment runs once, such as a migration."""
    awaited = awaited_to_complete(specs.values())
    return {
        name
        for name, spec in specs.items()
        if (is_job(spec) or name in awaited) and not has_schedule(spec)
    }


def without_restarts(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy without the counter of forced restarts, which isn't part of a release."""
    copy = copy_with(spec)
    copy.task.force_update = 0
    return copy


def runs_alike(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if the tasks of one spec show whether the other spec works."""
    return (
        one.task.placement == other.task.placement
        and is_scaled_to_zero(one) == is_scaled_to_zero(other)
        and run_the_same(without_restarts(one), without_restarts(other))
    )


def has_completed(view: View, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return True if the present run of a job has succeeded or was skipped."""
    tasks = _present_tasks(view, service, is_one_shot=True)
    return service.run_skipped or _covers_replicas(filter(_is_complete, tasks), tasks, spec)


def _judge_service(
    view: View, entry: api.ReleasedService, released: api.ServiceSpec, *, is_one_shot: bool
) -> api.ReleaseResult:
    service = view.service(entry.service_id)
    if (
        service is None
        or service.run_skipped
        or is_scheduled(service)
        or is_scaled_to_zero(released)
    ):
        return _SUCCEEDED
    name, current = service.name, view.spec(service.id, service.revision) or released
    # A user's change would have stored the result, so this change is the reconciler's.
    if not runs_alike(current, released):
        return _failed(f"{name} was rolled back automatically")
    if is_paused(service):
        return _failed(f"the update of {name} paused")
    if service.held:
        return _in_progress(f"{name} waits for its dependencies")
    if has_canary(service):
        return _in_progress(f"the canary of {name} isn't promoted")
    tasks = _present_tasks(view, service, is_one_shot=is_one_shot)
    # The service may have been scaled since. Replicas that were added don't count.
    smaller = min(released, current, key=replicas_in)
    is_good = _is_complete if is_one_shot else _has_worked
    if _covers_replicas(filter(is_good, tasks), tasks, smaller):
        is_updating = (in_progress(service) or service.stable_revision) and not is_one_shot
        return _in_progress(f"{name} hasn't finished its update") if is_updating else _SUCCEEDED
    if any(map(has_failed, tasks)):
        return _failed(f"{name} failed")
    if service.pending.message and service.pending.revision == service.task_revision:
        return _failed(f"no node can run {name}")
    return _in_progress(f"{name} hasn't {'completed' if is_one_shot else 'started'}")


def _present_tasks(view: View, service: api.Service, *, is_one_shot: bool) -> list[api.Task]:
    """Return the tasks with the service's newest spec. For a one-shot, only its last run counts."""
    tasks = (t for t in view.tasks_of_service(service.id) if t.revision == service.task_revision)
    return [task for task in tasks if not is_one_shot or is_of_latest_run(view, service, task)]


def _covers_replicas(
    good: Iterable[api.Task], tasks: Sequence[api.Task], spec: api.ServiceSpec
) -> bool:
    """Return True if each replica has one of the `good` tasks."""
    slots = set(map(slot_key, good))
    if not is_per_node(spec):
        return len(slots) >= replicas_in(spec)
    if not tasks:
        # The nodes that match a global service's constraints may not have joined yet.
        return bool(spec.task.placement.constraints) and not is_job(spec)
    return bool(slots) and all(slot_key(t) in slots for t in tasks if is_desired_running(t))


def _is_complete(task: api.Task) -> bool:
    return task.status.state == api.TASK_STATE_COMPLETE


def _has_worked(task: api.Task) -> bool:
    """Return True if the task has run, and didn't fail right after its start."""
    if not task.running_at_ns:
        return _is_complete(task)
    ran_ns = task.status.timestamp_ns - task.running_at_ns
    return not has_failed(task) or ran_ns > defaults.UPDATE_MONITOR_NS


def _failed(reason: str) -> api.ReleaseResult:
    return api.ReleaseResult(state=api.RELEASE_STATE_FAILED, reason=reason)


def _in_progress(reason: str) -> api.ReleaseResult:
    return api.ReleaseResult(state=api.RELEASE_STATE_IN_PROGRESS, reason=reason)
