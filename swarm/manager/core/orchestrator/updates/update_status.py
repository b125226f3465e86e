"""Maintain the stored status of a service update: started, paused, rolled back or completed.

A new leader resumes the update from this status. The rules and messages follow SwarmKit's
manager/orchestrator/update/updater.go.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.allocator.addresses import AddressUnavailable
from swarm.manager.core.allocator.kept_routes import keep_routes_of_service
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.datasets.departures import find_switched_path
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.updates.depends_on import is_migration
from swarm.model.messages import copy_with
from swarm.model.services import defaults
from swarm.model.services.tasks import (
    has_ended_by_itself,
    has_failed,
    is_excused,
    task_name,
    why_ended,
)
from swarm.model.services.updates import (
    UPDATING_MESSAGE,
    has_canary,
    in_progress,
    is_paused,
    is_rolling_back,
    was_rolled_back,
    without_canary,
)
from swarm.model.time.durations import NS_PER_SECOND

_DEFAULT_CONFIG = api.UpdateConfig(parallelism=defaults.UPDATE_PARALLELISM)


def config_of(service: api.Service, spec: api.ServiceSpec) -> api.UpdateConfig:
    """Return the rollback config during a rollback, and the update config otherwise."""
    name = "rollback" if is_rolling_back(service) else "update"
    if not spec.HasField(name):
        return _DEFAULT_CONFIG
    return spec.rollback if name == "rollback" else spec.update


def monitor_ns(config: api.UpdateConfig) -> int:
    """Return how long a rolling update watches each new task for failure, in nanoseconds."""
    monitor = config.monitor_ns if config.HasField("monitor_ns") else defaults.UPDATE_MONITOR_NS
    return config.delay_ns + NS_PER_SECOND if 0 < monitor <= config.delay_ns else monitor


def start_update(ctx: PassContext, service: api.Service, outdated: int) -> api.Service:
    """Mark the service as updating and return it.

    `outdated` is the number of replicas to update.
    """
    if in_progress(service) and service.update.slots:
        return service
    status = copy_with(service.update, slots=outdated)
    if status.state == api.UPDATE_STATE_NONE:
        status.state = api.UPDATE_STATE_UPDATING
        status.message = UPDATING_MESSAGE
        status.started_at_ns = ctx.now_ns
    if service.stable_revision and not _has_worked(ctx, service):
        # If the update pauses, retrying its spec is better than returning to one that never worked.
        service = copy_with(without_canary(service), stable_revision=0)
    return _write_status(ctx, service, status)


def _has_worked(ctx: PassContext, service: api.Service) -> bool:
    """Return True if a task of the stable revision is running, or ran until it was stopped."""
    return any(
        task.revision == service.stable_revision
        and task.running_at_ns
        and not has_ended_by_itself(task)
        for task in ctx.draft.tasks_of_service(service.id)
    )


def complete_update(ctx: PassContext, service: api.Service) -> None:
    """Mark the service's update or rollback as completed."""
    back = service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
    status = copy_with(service.update)
    status.state = api.UPDATE_STATE_ROLLBACK_COMPLETED if back else api.UPDATE_STATE_COMPLETED
    status.message = "rollback completed" if back else "update completed"
    if was_rolled_back(service):
        # Keep the reason, because a rollback can complete before any client has seen it start.
        status.message += f": {service.update.message}"
    status.completed_at_ns = ctx.now_ns
    _write_status(ctx, copy_with(service, stable_revision=0), status)


def count_failure(ctx: PassContext, task: api.Task) -> None:
    """Count a task's unexpected exit against the update that created it.

    Too many failures pause the update or roll it back. A failing rollback is paused, and a failing
    canary is aborted. Call this in the transaction that stops the task, so that each failure
    counts once.
    """
    service = ctx.draft.service(task.service_id)
    spec = ctx.draft.spec(service.id, service.revision) if service is not None else None
    if service is None or spec is None or not in_progress(service) or _is_expected_exit(ctx, task):
        return
    if is_migration(ctx.draft, service) or is_excused(task):
        return
    if has_canary(service):
        if task.revision == service.task_revision and has_ended_by_itself(task):
            abort_canary(ctx, service, task, why_ended(task.status))
        return
    config = config_of(service, spec)
    is_ignored = config.failure_action == api.UPDATE_FAILURE_ACTION_CONTINUE
    if is_ignored or not _is_monitored(service, task, config):
        return
    status = copy_with(service.update)
    status.failures += 1
    # The allowed failure ratio is a 32-bit float, so compare at that precision. Otherwise 1/25
    # would exceed 0.04.
    failed = api.UpdateConfig(max_failure_ratio=status.failures / max(1, status.slots))
    if failed.max_failure_ratio > config.max_failure_ratio:
        _apply_failure_action(ctx, service, status, config, task)
    else:
        _write_status(ctx, service, status)


def abort_canary(ctx: PassContext, service: api.Service, task: api.Task, reason: str) -> None:
    """Roll the service back because of one of its canaries, or pause if that isn't possible."""
    status = copy_with(service.update, reason=reason)
    if problem := _roll_back(ctx, service, status, f"canary aborted {_blame_task(task, reason)}"):
        _pause_update(ctx, service, status, task, reason + problem)


def _blame_task(task: api.Task, reason: str) -> str:
    # Docker's message names only the task's id. This one must stay useful when the task is gone.
    return f"due to failure or early termination of task {task_name(task)}: {reason}"


def _is_expected_exit(ctx: PassContext, task: api.Task) -> bool:
    """Return True if a one-shot task exited successfully.

    A task that replaced a long-running one is expected to keep running, whatever its restart
    policy.
    """
    if (
        task.status.state != api.TASK_STATE_COMPLETE
        or ctx.restart_policy(task).condition == api.RESTART_CONDITION_ANY
    ):
        return False
    of_slot = ctx.draft.tasks_of_slot(task.service_id, task.slot, task.node_id)
    before = reference_task(task.revision, list(of_slot))
    return before is not None and has_ended_by_itself(before)


def reference_task(revision: int, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return an earlier task from which to infer whether the service is expected to exit.

    This is the most recent task that ran under a different revision. A failed task is returned only
    if there is no other.
    """
    before = [task for task in reversed(tasks) if task.revision != revision]
    failed = list(filter(has_failed, before))
    ran = [
        task
        for task in before
        if task.status.state == api.TASK_STATE_COMPLETE
        or (task.running_at_ns and not has_failed(task))
    ]
    return next(iter(ran or failed), None)


def _is_monitored(service: api.Service, task: api.Task, config: api.UpdateConfig) -> bool:
    if not task.by_update or task.revision != service.task_revision:
        return False
    ran_ns = task.meta.updated_at_ns - task.running_at_ns
    return not task.running_at_ns or ran_ns <= monitor_ns(config)


def _apply_failure_action(
    ctx: PassContext,
    service: api.Service,
    status: api.UpdateStatus,
    config: api.UpdateConfig,
    task: api.Task,
) -> None:
    status.reason = reason = why_ended(task.status)
    if config.failure_action != api.UPDATE_FAILURE_ACTION_ROLLBACK or is_rolling_back(service):
        _pause_update(ctx, service, status, task, reason)
        return
    message = f"update rolled back {_blame_task(task, reason)}"
    if problem := _roll_back(ctx, service, status, message):
        _pause_update(ctx, service, status, task, reason + problem)


def _pause_update(
    ctx: PassContext, service: api.Service, status: api.UpdateStatus, task: api.Task, reason: str
) -> None:
    back = is_rolling_back(service)
    status.state = api.UPDATE_STATE_ROLLBACK_PAUSED if back else api.UPDATE_STATE_PAUSED
    status.message = f"{'rollback' if back else 'update'} paused {_blame_task(task, reason)}"
    status.reason = reason
    _write_status(ctx, service, status)


def _roll_back(
    ctx: PassContext, service: api.Service, status: api.UpdateStatus, message: str
) -> str:
    """Start a rollback. Return "" on success, or an explanation to append to the status."""
    previous = ctx.draft.spec(service.id, service.previous_revision)
    if previous is None:
        return ". It can't be rolled back, because the service has no previous version"
    if path := find_switched_path(ctx.draft, service, previous):
        return f". It isn't rolled back, because a replica has written to its new volume at {path}"
    try:
        spec, note = keep_routes_of_service(ctx.draft, service, previous)
        restored, row = next_revision(ctx.draft, service, spec, "reconciler", is_rollback=True)
    except (FailedPrecondition, AddressUnavailable) as error:
        return f". It can't be rolled back: {error}"
    restored.previous_revision, row.undoes_update, row.rollback_note = 0, True, note
    status.state = api.UPDATE_STATE_ROLLBACK_STARTED
    status.message = f"{message}. {note.removesuffix('.')}" if note else message
    status.slots = status.failures = 0
    ctx.create_revision(row)
    _write_status(ctx, restored, status)
    return ""


def _write_status(ctx: PassContext, service: api.Service, status: api.UpdateStatus) -> api.Service:
    changed = copy_with(service)
    changed.update.CopyFrom(status)
    ctx.replace_service(changed)
    return changed


def was_resumed(old: api.Service, new: api.Service) -> bool:
    """Return True if a user has resumed a paused update by submitting the same spec."""
    return old.HasField("update") and not new.HasField("update")


def was_paused(old: api.Service, new: api.Service) -> bool:
    """Return True if the service's rolling update became paused between `old` and `new`."""
    return in_progress(old) and is_paused(new)


def canary_changed(old: api.Service, new: api.Service) -> bool:
    """Return True if the service's canary has ended, or has changed in any other way."""
    is_ended = not has_canary(new)
    return has_canary(old) and (is_ended or old.canary != new.canary or old.update != new.update)
