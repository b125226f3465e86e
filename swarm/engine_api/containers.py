"""The /containers endpoints, which present the tasks of the whole cluster as containers."""

from __future__ import annotations

import time
from collections.abc import Callable

from swarm import api
from swarm.cli.container.exec import container_task
from swarm.cli.container.list import FILTERS
from swarm.cli.container.stop import grace_of, send_signal
from swarm.cli.output.names import display_image, hostnames, matches_name, passes_filters
from swarm.client import Client, NotFoundError
from swarm.engine_api.protocol import Filters, Request, Response, Route
from swarm.model.docker.container import engine_json
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.docker.json_values import Json, map_to_json, rfc3339_nano
from swarm.model.docker.network import endpoints_to_json
from swarm.model.docker.task import host_ports
from swarm.model.networks import predefined_network_of
from swarm.model.tasks import container_name_of
from swarm.model.units import NS_PER_SECOND, human_duration

_NEVER = "0001-01-01T00:00:00Z"


def _list_containers(request: Request) -> list[Json]:
    filters = request.get_filters(FILTERS)
    nodes = hostnames(request.client)
    tasks = request.client.tasks.list()
    every = request.get_bool("all") or "status" in filters
    begun = [view for view in tasks if view.task.status.state >= api.TASK_STATE_RUNNING]
    newest_first = sorted(begun, key=lambda view: -view.task.meta.created_at_ns)
    shown = [
        _to_summary(view, nodes.get(view.task.node_id, ""))
        for view in newest_first
        if every or _state_of(view) == "running"
    ]
    chosen = [container for container in shown if _matches_filters(container, filters)]
    return chosen[: request.get_limit("limit")]


def _matches_filters(container: Json, filters: Filters) -> bool:
    [name] = container["Names"]
    fits: dict[str, Callable[[str], bool]] = {
        "ancestor": lambda text: display_image(text) == display_image(container["Image"]),
        "id": lambda text: container["Id"].startswith(text),
        "name": lambda text: matches_name(name, text) or matches_name(name[1:], text),
        "status": lambda text: text == container["State"],
    }
    return passes_filters(filters, fits, container["Labels"])


def _to_summary(view: api.TaskView, hostname: str) -> Json:
    task, container = view.task, view.spec.task.container
    state = _state_of(view)
    since = human_duration(max(time.time_ns() - task.status.timestamp_ns, 0))
    status = {
        "running": f"Up {since}",
        "dead": "Dead",
        "exited": f"Exited ({task.status.container.exit_code}) {since} ago",
    }
    return {
        "Id": task.id,
        "Names": [f"/{container_name_of(task)}"],
        "Image": display_image(container.image),
        "ImageID": "",
        "Command": " ".join([*container.command, *container.args]),
        "Created": task.meta.created_at_ns // NS_PER_SECOND,
        "Ports": [
            {
                "PrivatePort": port.target_port,
                "PublicPort": port.published_port,
                "Type": PROTOCOL.name_of(port.protocol),
            }
            for port in host_ports(view)
        ],
        "Labels": _labels_of(view, hostname),
        "State": state,
        "Status": status[state],
        "HostConfig": {"NetworkMode": predefined_network_of(view.spec.task) or "default"},
        "NetworkSettings": {"Networks": endpoints_to_json(view)},
        "Mounts": [],
    }


def _labels_of(view: api.TaskView, hostname: str) -> dict[str, str]:
    """Return the container's labels, plus those that Docker adds to swarm containers."""
    task = view.task
    return map_to_json(view.spec.task.container.labels) | {
        "com.docker.swarm.node.id": task.node_id,
        "com.docker.swarm.node.name": hostname,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": task.service_name,
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": container_name_of(task),
    }


def _state_of(view: api.TaskView) -> str:
    """Return Docker's state for a container. A running task on a down node is "dead"."""
    if view.task.status.state != api.TASK_STATE_RUNNING:
        return "exited"
    return "dead" if view.node_down else "running"


def plain_reference(text: str) -> str:
    """Extract the task ID from a container name SERVICE.SLOT.ID. Return other text unchanged."""
    return text.rpartition(".")[2] if text.count(".") == 2 else text


def get_task(client: Client, reference: str) -> api.TaskView:
    """Return the task for a container's name or ID. Raise NotFoundError if there is none."""
    try:
        return client.tasks.get(plain_reference(reference))
    except NotFoundError:
        raise NotFoundError(f"No such container: {reference}") from None


def _inspect_container(request: Request) -> Json:
    view = get_task(request.client, request.path["id"])
    task, status = view.task, view.task.status
    service = api.Service(id=task.id, name=container_name_of(task), meta=task.meta)
    state = _state_of(view)
    is_running = state == "running"
    shown = engine_json(api.ServiceView(service=service, spec=view.spec))
    shown["State"] = {
        "Status": state,
        "Running": is_running,
        "Paused": False,
        "Restarting": False,
        "OOMKilled": False,
        "Dead": state == "dead",
        "Pid": status.container.pid if is_running else 0,
        "ExitCode": status.container.exit_code,
        "Error": status.err,
        "StartedAt": rfc3339_nano(task.running_at_ns),
        "FinishedAt": _NEVER if is_running else rfc3339_nano(status.timestamp_ns),
    }
    shown["NetworkSettings"]["Networks"] = endpoints_to_json(view)
    shown["Config"]["Labels"] |= _labels_of(view, "")
    return shown


def _kill_container(request: Request) -> Response:
    task = container_task(request.client, plain_reference(request.path["id"]))
    send_signal(request.client, task, api.TaskSignal(name=request.query.get("signal") or "KILL"))
    return Response(204)


def _stop_container(request: Request) -> Response:
    """Stop a container. As in Docker Swarm, its service may then start a replacement."""
    task = container_task(request.client, plain_reference(request.path["id"]))
    container = get_task(request.client, task.id).spec.task.container
    grace_ns = grace_of(container, _timeout_s(request))
    signal = api.TaskSignal(name=request.query.get("signal", ""), kill_after_ns=grace_ns)
    send_signal(request.client, task, signal)
    return Response(204)


def _timeout_s(request: Request) -> int | None:
    """Return the stop timeout in seconds, -1 for no limit, or None for the default."""
    match request.query.get("t", ""):
        case "":
            return None
        case "-1":
            return -1
        case _:
            return request.get_int("t")


ROUTES = (
    Route("GET", "/containers/json", _list_containers),
    Route("GET", "/containers/{id}/json", _inspect_container),
    Route("POST", "/containers/{id}/kill", _kill_container),
    Route("POST", "/containers/{id}/stop", _stop_container),
    Route("POST", "/containers/{id}/restart", _stop_container),
)
