"""The /tasks endpoints."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from swarm import api
from swarm.client import NotFoundError
from swarm.client.operations.filters import matcher
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker.json_values import Json
from swarm.model.docker.task import task_to_json
from swarm.model.services.containers import container_id_of_task, is_container
from swarm.model.services.schedules import is_of_current_run
from swarm.model.services.tasks import is_healthy, runs_as_desired


def list_tasks(request: Request, *, is_for_proxy: bool = False) -> list[Json]:
    client, filters = request.client, request.filters
    services, nodes = filters.pop("service", ()), filters.pop("node", ())
    is_up_to_date = "true" in filters.pop("_up-to-date", ())
    passes = matcher(client, "task", filters)
    of_services = _resolve_ids(services, lambda name: client.services.get(name).service.id)
    of_nodes = _resolve_ids(nodes, lambda name: client.nodes.get(name).node.id)
    if of_services == [] or of_nodes == []:
        return []
    tasks = request.client.tasks.list(service_ids=of_services, node_ids=of_nodes)
    tasks = [view for view in tasks if of_services or not is_container(view.spec)]
    if is_for_proxy:
        _show_unhealthy_as_starting(tasks)
    if is_up_to_date:
        rows = {view.service.id: view.service for view in client.services.list()}
        tasks = [
            t
            for t in tasks
            if t.task.service_id in rows and is_of_current_run(rows[t.task.service_id], t.task)
        ]
    return [task_for_clients(view) for view in tasks if passes(view)]


def _show_unhealthy_as_starting(views: Sequence[api.TaskView]) -> None:
    """Keep a proxy from unhealthy tasks while healthy ones exist, as a virtual address does."""
    running = [view for view in views if runs_as_desired(view.task)]
    served = {view.task.service_id for view in running if is_healthy(view.task, view.spec)}
    for view in running:
        if view.task.service_id in served and not is_healthy(view.task, view.spec):
            view.task.status.state = api.TASK_STATE_STARTING


def task_for_clients(view: api.TaskView) -> Json:
    """Convert a task to the JSON that Docker's clients expect.

    As in Docker, a job's replicas are numbered from 0.
    """
    shown = task_to_json(view)
    if "ContainerStatus" in shown["Status"]:
        shown["Status"]["ContainerStatus"]["ContainerID"] = container_id_of_task(
            view.task, view.spec
        )
    if view.spec.HasField("replicated_job"):
        shown["Slot"] = view.task.slot - 1
    return shown


def _resolve_ids(references: Sequence[str], find: Callable[[str], str]) -> list[str] | None:
    """Resolve references to IDs, skipping unknown ones. Return None if there are no references."""
    found: list[str] = []
    for reference in references:
        with suppress(NotFoundError):  # An unknown service or node has no tasks.
            found.append(find(reference))
    return found if references else None


def _inspect_task(request: Request) -> Json:
    return task_for_clients(request.client.tasks.get(request.path["id"]))


ROUTES = (Route("GET", "/tasks", list_tasks), Route("GET", "/tasks/{id}", _inspect_task))
