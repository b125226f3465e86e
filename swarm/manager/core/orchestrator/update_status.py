"""What the store says of a service's update: begun, paused, rolled back, completed.

It is all that a new leader needs to go on where the last one was. Sources of words and rules:
swarmkit manager/orchestrator/update/updater.go.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.allocator.ports import PortUnavailable
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.orchestrator.work import PassContext
from swarm.model import defaults

_SECOND_NS = 1_000_000_000
_ROLLBACK_STATES = (
    api.UPDATE_STATE_ROLLBACK_STARTED,
    api.UPDATE_STATE_ROLLBACK_PAUSED,
    api.UPDATE_STATE_ROLLBACK_COMPLETED,
)
_FAILED = (api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED)
_ENDED_BY_ITSELF = (api.TASK_STATE_COMPLETE, *_FAILED)
_DEFAULT_CONFIG = api.UpdateConfig(parallelism=defaults.UPDATE_PARALLELISM)


def in_progress(service: api.Service) -> bool:
    """Has it begun, and not come to any end?"""
    return service.update.state in (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_ROLLBACK_STARTED)


def is_paused(service: api.Service) -> bool:
    """Does it wait for a user's next update?"""
    return service.update.state in (api.UPDATE_STATE_PAUSED, api.UPDATE_STATE_ROLLBACK_PAUSED)


def config_of(service: api.Service, spec: api.ServiceSpec) -> api.UpdateConfig:
    """How this update goes about it; a rollback is configured by itself."""
    name = "rollback" if service.update.state in _ROLLBACK_STATES else "update"
    if not spec.HasField(name):
        return _DEFAULT_CONFIG
    return spec.rollback if name == "rollback" else spec.update


def monitor_ns(config: api.UpdateConfig) -> int:
    """How long a task is watched after it runs; longer than the delay between tasks."""
    monitor = config.monitor_ns if config.HasField("monitor_ns") else defaults.UPDATE_MONITOR_NS
    return config.delay_ns + _SECOND_NS if 0 < monitor <= config.delay_ns else monitor


def start_update(work: PassContext, service: api.Service, outdated: int) -> api.Service:
    """So many slots are to be updated. Returns the service as it then is."""
    if in_progress(service) and service.update.slots:
        return service
    status = api.UpdateStatus()
    status.CopyFrom(service.update)
    status.slots = outdated
    if status.state == api.UPDATE_STATE_NONE:
        status.state = api.UPDATE_STATE_UPDATING
        status.message = "update in progress"
        status.started_at_ns = work.now_ns
    return _write_status(work, service, status)


def complete_update(work: PassContext, service: api.Service) -> None:
    """Every slot is updated, and was watched for long enough."""
    back = service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
    status = api.UpdateStatus()
    status.CopyFrom(service.update)
    status.state = api.UPDATE_STATE_ROLLBACK_COMPLETED if back else api.UPDATE_STATE_COMPLETED
    status.message = "rollback completed" if back else "update completed"
    status.completed_at_ns = work.now_ns
    _write_status(work, service, status)


def count_failure(work: PassContext, task: api.Task) -> None:
    """The task ended by itself: where an update made it and still watches it, that is a failure,
    unless it was to run once and did.

    Enough of them pause the update, or roll it back; a rollback is never rolled back.
    Call it in the transaction in which the task ceases to be wanted: it then counts once.
    """
    service = work.draft.service(task.service_id)
    spec = work.draft.spec(service.id, service.revision) if service is not None else None
    if service is None or spec is None or not in_progress(service) or _is_expected_exit(work, task):
        return
    config = config_of(service, spec)
    if config.failure_action == api.UPDATE_FAILURE_ACTION_CONTINUE or not _is_monitored(
        service, task, config
    ):
        return
    status = api.UpdateStatus()
    status.CopyFrom(service.update)
    status.failures += 1
    # As exact as the ratio that was asked for: 1 of 25 is not more than 0.04.
    failed = api.UpdateConfig(max_failure_ratio=status.failures / max(1, status.slots))
    if failed.max_failure_ratio > config.max_failure_ratio:
        _apply_failure_action(work, service, status, config, task)
    else:
        _write_status(work, service, status)


def _is_expected_exit(work: PassContext, task: api.Task) -> bool:
    """Did it end well, as it was to? Not where it took the place of one that ran on until it was
    stopped: then it was to run on too, whatever the restart policy."""
    if (
        task.status.state != api.TASK_STATE_COMPLETE
        or work.restart_policy(task).condition == api.RESTART_CONDITION_ANY
    ):
        return False
    of_slot = work.draft.tasks_of_slot(task.service_id, task.slot, task.node_id)
    before = reference_task(task.revision, list(of_slot))
    return before is not None and before.status.state in _ENDED_BY_ITSELF


def reference_task(revision: int, tasks: Sequence[api.Task]) -> api.Task | None:
    """The slot's last task of another revision that says whether one is to run on or once. One that
    was stopped before it ran does not; one that failed only where no other does."""
    before = [task for task in reversed(tasks) if task.revision != revision]
    failed = [task for task in before if task.status.state in _FAILED]
    told = [
        task
        for task in before
        if task.status.state == api.TASK_STATE_COMPLETE
        or (task.running_at_ns and task.status.state not in _FAILED)
    ]
    return next(iter(told or failed), None)


def _is_monitored(service: api.Service, task: api.Task, config: api.UpdateConfig) -> bool:
    if not task.by_update or task.revision != service.task_revision:
        return False
    ran_ns = task.meta.updated_at_ns - task.running_at_ns
    return not task.running_at_ns or ran_ns <= monitor_ns(config)


def _apply_failure_action(
    work: PassContext,
    service: api.Service,
    status: api.UpdateStatus,
    config: api.UpdateConfig,
    task: api.Task,
) -> None:
    because = f"due to failure or early termination of task {task.id}"
    if service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED:
        _pause_update(
            work, service, status, api.UPDATE_STATE_ROLLBACK_PAUSED, f"rollback paused {because}"
        )
        return
    problem = ""
    if config.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK:
        problem = _roll_back(work, service, status, f"update rolled back {because}")
        if not problem:
            return
    _pause_update(
        work, service, status, api.UPDATE_STATE_PAUSED, f"update paused {because}{problem}"
    )


def _roll_back(
    work: PassContext, service: api.Service, status: api.UpdateStatus, message: str
) -> str:
    """Returns why it can't be done, to go behind another sentence; "" when it is done."""
    previous = work.draft.spec(service.id, service.previous_revision)
    if previous is None:
        return ". It can't be rolled back, because the service has no previous version"
    try:
        restored, row = next_revision(work.draft, service, previous, "reconciler")
    except PortUnavailable as error:
        return f". It can't be rolled back: {error}"
    restored.previous_revision = 0
    status.state = api.UPDATE_STATE_ROLLBACK_STARTED
    status.message = message
    status.slots = status.failures = 0
    work.create_revision(row)
    _write_status(work, restored, status)
    return ""


def _pause_update(
    work: PassContext,
    service: api.Service,
    status: api.UpdateStatus,
    state: api.UpdateState.ValueType,
    message: str,
) -> None:
    status.state = state
    status.message = message
    _write_status(work, service, status)


def _write_status(work: PassContext, service: api.Service, status: api.UpdateStatus) -> api.Service:
    changed = api.Service()
    changed.CopyFrom(service)
    changed.update.CopyFrom(status)
    work.replace_service(changed)
    return changed


def was_resumed(old: api.Service, new: api.Service) -> bool:
    """A user's update with nothing new in it: one that was paused goes on."""
    return old.HasField("update") and not new.HasField("update")


def was_paused(old: api.Service, new: api.Service) -> bool:
    """An update is paused: what it was to replace is left to drains, as anything else is."""
    return in_progress(old) and is_paused(new)
