"""The states of a service's update, shared by managers and clients."""

from collections.abc import Iterable

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.tasks import has_ended_by_itself

UPDATING_MESSAGE = "update in progress"


def in_progress(service: api.Service) -> bool:
    """Return True if an update or a rollback of the service is running."""
    return service.update.state in (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_ROLLBACK_STARTED)


def is_paused(service: api.Service) -> bool:
    """Return True if an update or a rollback was paused after task failures."""
    return service.update.state in (api.UPDATE_STATE_PAUSED, api.UPDATE_STATE_ROLLBACK_PAUSED)


def is_waiting(service: api.Service) -> bool:
    """Return True if the service's update must reach no further replica for now."""
    return service.held or is_paused(service)


def is_withheld(service: api.Service, slot: int) -> bool:
    """Return True if the service's update must not reach this replica for now."""
    return is_waiting(service) or (has_canary(service) and slot not in service.canary.slots)


def has_canary(service: api.Service) -> bool:
    """Return True if the service's update is limited to a few replicas until it is promoted."""
    return service.HasField("canary")


def is_canary_waiting(service: api.Service) -> bool:
    """Return True if all canaries run, so that the update only waits for its promotion."""
    return service.canary.running_since_ns > 0 and not is_waiting(service)


def awaits_promotion(service: api.Service) -> bool:
    """Return True if the canaries run, and only a user can let the update continue."""
    return is_canary_waiting(service) and not service.canary.promote_after_ns


def describe_canary(service: api.Service) -> str:
    """Return sentences about the service's canary, or "" if none has begun."""
    return service.update.message if has_canary(service) and in_progress(service) else ""


def summarize_canary(service: api.Service) -> str:
    """Return the same as `describe_canary`, but without its commands."""
    return describe_canary(service) and (service.update.summary or service.update.message)


def without_canary(service: api.Service) -> api.Service:
    """Return a copy of the service whose update may reach all replicas."""
    promoted = copy_with(service)
    promoted.ClearField("canary")
    if in_progress(service):
        promoted.update.message = UPDATING_MESSAGE
    return promoted


def is_frozen(service: api.Service) -> bool:
    """Return True if the service waits for its dependencies, and has no stable revision to run.

    It can still have tasks, if they were created while the request that holds it was in flight.
    """
    return service.held and not service.stable_revision


def is_rolling_back(service: api.Service) -> bool:
    """Return True if the latest change is a rollback, whether or not it has finished."""
    return service.update.state in (
        api.UPDATE_STATE_ROLLBACK_STARTED,
        api.UPDATE_STATE_ROLLBACK_PAUSED,
        api.UPDATE_STATE_ROLLBACK_COMPLETED,
    )


def was_rolled_back(service: api.Service) -> bool:
    """Return True if the latest update failed, and the cluster has rolled it back."""
    return is_rolling_back(service) and not service.previous_revision


def last_of_update(service: api.Service, tasks: Iterable[api.Task]) -> api.Task | None:
    """Return the task that has made the update fail, if it is still kept. They are oldest first."""
    # A rollback has already restored the old revision, so the task has another one.
    is_undone = is_rolling_back(service) and not is_paused(service)
    updated = [
        task
        for task in tasks
        if task.by_update
        and task.meta.created_at_ns >= service.update.started_at_ns
        and (task.revision != service.task_revision) == is_undone
    ]
    ended = [task for task in updated if has_ended_by_itself(task)]
    return next(reversed(ended or updated), None)


def writes_data(spec: api.ServiceSpec) -> bool:
    """Return True if the spec's tasks can write files that outlive them."""
    return bool(list_data_mounts(spec))


def list_data_mounts(spec: api.ServiceSpec) -> list[api.Mount]:
    """Return the writable mounts whose files can outlive a task."""
    mounts = spec.task.container.mounts
    return [mount for mount in mounts if mount.type != api.MOUNT_TYPE_TMPFS and not mount.read_only]


def awaited_to_complete(specs: Iterable[api.ServiceSpec]) -> set[str]:
    """Return the names of the services that must complete before these specs get tasks."""
    return {
        dependency.service_name
        for spec in specs
        for dependency in spec.depends_on
        if dependency.condition == api.DEPENDENCY_CONDITION_COMPLETED
    }


def reserved_ports(service: api.Service) -> list[api.PortConfig]:
    """Return the ports that a service publishes, or may publish before its update has ended."""
    change = service.port_change
    return [*change.old_ports, *change.new_ports] or list(service.ports)
