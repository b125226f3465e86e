"""What a service's mode means for its tasks."""

from swarm import api


def is_job(spec: api.ServiceSpec) -> bool:
    """Do its tasks run to completion, once per update of the service?"""
    return spec.WhichOneof("mode") in ("replicated_job", "global_job")


def desired_tasks(spec: api.ServiceSpec, wanted: int) -> int:
    """Return how many tasks of a service are to run now, as `service ls` and Docker's API say it.

    `wanted`: how many tasks nodes that are not down have, or are to have, of a global service.
    """
    match spec.WhichOneof("mode"):
        case "replicated":
            return spec.replicated.replicas
        case "replicated_job":
            return spec.replicated_job.max_concurrent
        case _:
            return wanted


def is_per_node(spec: api.ServiceSpec) -> bool:
    """Has it a task on every node that takes it?"""
    return spec.WhichOneof("mode") in ("global_service", "global_job")
