"""Find the container that a request names, and check its state."""

from __future__ import annotations

from swarm import api
from swarm.client import Client
from swarm.client.containers import get_container, watch_briefly
from swarm.engine_api.protocol import ConflictError, Request
from swarm.model.containers import Container
from swarm.model.tasks import is_terminal

# Wait this long for a node to report that a container has ended or is gone.
REPORT_TIMEOUT_S = 10.0


def await_end(client: Client, container: Container, task_id: str) -> api.Task | None:
    """Wait for a task to reach a terminal state, and return the task.

    Return None if the task is deleted, or if it hasn't ended within REPORT_TIMEOUT_S.
    """
    for runs in watch_briefly(client, container, REPORT_TIMEOUT_S):
        task = runs.tasks.get(task_id)
        if task is None or is_terminal(task):
            return task
    return None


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
