"""Change a container's limits or restart policy, for `docker update`.

The limits of a task never change while it runs, so new limits restart a running container. A new
restart policy doesn't.
"""

from __future__ import annotations

from swarm import api
from swarm.client import Client
from swarm.client.operations.containers import edit_container
from swarm.client.operations.runs import watch_briefly
from swarm.gateways.engine_api.containers.config import update_host_config
from swarm.gateways.engine_api.containers.lookup import container_of, require_standalone
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker.json_values import Json
from swarm.model.services.containers import Container, has_started
from swarm.model.services.tasks import is_terminal

# This covers the usual ten seconds for stopping a container, and a slow start.
_RESTART_TIMEOUT_S = 30.0
_RESTARTED = "The container was restarted, because its limits can't change while it runs."
_NOT_RUNNING_YET = (
    "The container is being restarted with its new limits, but doesn't run yet. "
    "`swarmctl explain` says why."
)


def _update_container(request: Request) -> Json:
    client, container = request.client, container_of(request)
    require_standalone(container, "update")
    warnings: list[str] = []

    def change(spec: api.ServiceSpec) -> None:
        warnings[:] = update_host_config(spec, request.body)

    edited = edit_container(client, container, change)
    if edited.spec.task.resources != container.spec.task.resources and container.state != "exited":
        is_replaced = _await_replacement(client, container, edited.service.task_revision)
        if container.state == "running":
            warnings.append(_RESTARTED if is_replaced else _NOT_RUNNING_YET)
    return {"Warnings": warnings}


def _await_replacement(client: Client, container: Container, revision: int) -> bool:
    """Wait until the container has a new task of this revision. Return False after a timeout.

    If the container was running, the new task must also have started.
    """
    old_created_ns = container.task.task.meta.created_at_ns if container.task else 0
    return any(
        container.state != "running" or has_started(task) or is_terminal(task)
        for runs in watch_briefly(client, container, _RESTART_TIMEOUT_S)
        for task in runs.tasks.values()
        if task.revision == revision and task.meta.created_at_ns > old_created_ns
    )


ROUTES = (Route("POST", "/containers/{id}/update", _update_container),)
