"""Queries about a service's mode, which is replicated, global or a job."""

from swarm import api


def is_job(spec: api.ServiceSpec) -> bool:
    """Return True if the service is a job, whose tasks run to completion."""
    return spec.WhichOneof("mode") in ("replicated_job", "global_job")


def desired_tasks(spec: api.ServiceSpec, wanted: int) -> int:
    """Return the desired number of tasks, as shown by `service ls` and Docker's API.

    For a global service this is `wanted`, the number of its tasks that should run on nodes that are
    not down.
    """
    match spec.WhichOneof("mode"):
        case "replicated":
            return spec.replicated.replicas
        case "replicated_job":
            return spec.replicated_job.max_concurrent
        case _:
            return wanted


def is_per_node(spec: api.ServiceSpec) -> bool:
    """Return True if the service runs one task on every eligible node."""
    return spec.WhichOneof("mode") in ("global_service", "global_job")
