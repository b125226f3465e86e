"""Find the container that a request names, and check its state."""

from __future__ import annotations

from swarm import api
from swarm.client.operations.container_lookup import get_container
from swarm.gateways.engine_api.protocol import ConflictError, Request
from swarm.model.services.containers import Container


def container_of(request: Request) -> Container:
    return get_container(request.client, request.path["id"])


def running_task(container: Container) -> api.Task:
    """Return the container's task, or raise ConflictError if the container isn't running."""
    if container.task is None or container.state != "running":
        raise ConflictError(f"container {container.id} is not running")
    return container.task.task


def require_standalone(container: Container, action: str) -> None:
    """Raise ConflictError if the container belongs to a task of a service."""
    if container.task is not None and not container.is_standalone:
        raise ConflictError(
            f"cannot {action} container {container.service.name}: it belongs to the service "
            f"{container.task.task.service_name}. Use 'docker service update'."
        )
