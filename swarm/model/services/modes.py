"""Helpers for telling replicated services, global services and jobs apart."""

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.updates import is_waiting


def is_job(spec: api.ServiceSpec) -> bool:
    """Return True if the service is a job, whose tasks run to completion."""
    return spec.WhichOneof("mode") in ("replicated_job", "global_job")


def desired_tasks(service: api.Service, spec: api.ServiceSpec, wanted: int) -> int:
    """Return the desired number of tasks, as shown by `service ls` and Docker's API.

    A global service has no replica count, so the caller supplies `wanted`, the number of tasks that
    should be running on live nodes.
    """
    match spec.WhichOneof("mode"):
        case "replicated":
            return replicas_of(service, spec)
        case "replicated_job":
            return spec.replicated_job.max_concurrent
        case _:
            return wanted


def is_per_node(spec: api.ServiceSpec) -> bool:
    """Return True if the service runs one task on every eligible node."""
    return spec.WhichOneof("mode") in ("global_service", "global_job")


def replicas_of(service: api.Service, spec: api.ServiceSpec) -> int:
    """Return the desired number of replicas. With autoscaling, it can exceed the spec's.

    An update that waits doesn't change the number yet.
    """
    if service.stable_replicas and service.stable_revision and is_waiting(service):
        return service.stable_replicas
    return service.scaled_replicas or replicas_in(spec)


def replicas_in(spec: api.ServiceSpec) -> int:
    """Return the spec's replica count, or a job's total completions. A global service has 0."""
    return spec.replicated.replicas or spec.replicated_job.total_completions


def is_scaled_to_zero(spec: api.ServiceSpec) -> bool:
    return not (is_per_node(spec) or replicas_in(spec))


def drop_inapplicable_settings(spec: api.ServiceSpec) -> None:
    """Remove the settings that managers refuse, but that Docker accepts in a stack and ignores."""
    if is_per_node(spec) and spec.task.placement.max_replicas_per_node:
        spec.task.placement.max_replicas_per_node = 0
    if is_job(spec):
        spec.ClearField("rollback")
    elif spec.rollback.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK:
        # Docker never rolls a rollback back. It pauses instead.
        spec.rollback.failure_action = api.UPDATE_FAILURE_ACTION_PAUSE


def with_replicas(spec: api.ServiceSpec, replicas: int) -> api.ServiceSpec:
    """Return a copy of `spec` with a new replica count.

    For a job, this sets the total number of completions. The service must not be global.
    """
    new = copy_with(spec)
    if spec.HasField("replicated_job"):
        new.replicated_job.total_completions = replicas
    else:
        new.replicated.replicas = replicas
    return new


def mode_name(spec: api.ServiceSpec) -> str:
    """Return the name that `service ls` shows for the spec's mode, such as "replicated job"."""
    return (spec.WhichOneof("mode") or "replicated").removesuffix("_service").replace("_", " ")
