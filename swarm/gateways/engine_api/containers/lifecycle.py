"""Create, start, stop, wait for and remove containers."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.containers import (
    kill_task,
    prune_containers,
    remove_if_exists,
    require_stopped,
    start_container,
    stop_container,
    stop_options,
)
from swarm.client.operations.data.volumes import remove_anonymous_volumes
from swarm.client.operations.images.images import find_image
from swarm.client.operations.names import call_with_name
from swarm.client.operations.runs import REPORT_TIMEOUT_S, Runs, watch_briefly, watch_container
from swarm.gateways.engine_api.containers.config import container_spec_from_json
from swarm.gateways.engine_api.containers.lookup import (
    container_of,
    require_standalone,
    running_task,
)
from swarm.gateways.engine_api.protocol import ConflictError, Request, Response, Route, Stream
from swarm.model.docker.image import image_to_json
from swarm.model.docker.json_values import ApiError, Json, get_text
from swarm.model.images.reference import is_demo
from swarm.model.services.containers import (
    ALIVE_STATES,
    EXIT_NOT_STARTED,
    container_id_of,
    is_stopped,
)
from swarm.model.services.tasks import is_terminal

_NOT_MODIFIED = Response(304)
_DONE = Response(204)


def _create_container(request: Request) -> Response:
    client, reference = request.client, get_text(request.body, "Image")
    found = _require_image(client, reference)
    config = image_to_json(found.image, found.config)["Config"]
    spec, warnings = container_spec_from_json(request.body, config)
    container = spec.task.container
    words = (container.command, container.args, config.get("Cmd"), config.get("Entrypoint"))
    if found.config and not any(words):
        raise ApiError("no command specified")
    container.image = _pin_image(reference, found.image)
    if any(mount.type == api.MOUNT_TYPE_BIND for mount in container.mounts):
        # Bind mount paths refer to the node that the client is connected to, so pin to that node.
        spec.task.placement.constraints.append(f"node.id=={client.daemon.info().node_id}")
    if name := request.query.get("name", "").removeprefix("/"):
        _check_name_free(client, name)
    spec.annotations.name = name
    service = call_with_name(spec, lambda: client.services.create(spec)).service.service
    return Response(201, {"Id": container_id_of(service.id), "Warnings": warnings})


def _require_image(client: Client, reference: str) -> api.GetImageResponse:
    """Look up an image in the cluster. Raise NotFoundError if it doesn't exist.

    Return an empty response for the demo image, which each node builds itself.
    """
    found = find_image(client, reference)
    if found is None and not is_demo(reference):
        # Docker's clients react to this error by pulling the image.
        raise NotFoundError(f"No such image: {reference}")
    return found or api.GetImageResponse()


def _pin_image(reference: str, image: api.Image) -> str:
    """Convert an image id or id prefix to NAME@DIGEST. Return any other reference unchanged."""
    digits = reference.removeprefix("sha256:")
    if any(key.startswith(f"sha256:{digits}") for key in (image.id, image.config_digest)):
        return f"{next(iter(image.names), digits[:12])}@{image.id}"
    return reference


def _check_name_free(client: Client, name: str) -> None:
    """Raise ConflictError, with Docker's message, if a container has this name."""
    holder = api.Service()
    with suppress(SwarmError):  # Other errors recur when the name is used.
        holder = client.services.get(name).service
    if holder.name == name:
        raise ConflictError(
            f'Conflict. The container name "/{name}" is already in use by container '
            f'"{container_id_of(holder.id)}". You have to remove (or rename) that container '
            "to be able to reuse that name."
        )


def _start_container(request: Request) -> Response:
    container = container_of(request)
    if container.state in ALIVE_STATES:
        return _NOT_MODIFIED
    require_standalone(container, "start")
    start_container(request.client, container)
    return _DONE


def _stop_container(request: Request) -> Response:
    """Stop a container. As in Docker Swarm, a task's service may then start a replacement."""
    container = container_of(request)
    if container.state == "exited" or container.spec.unstarted:
        return _NOT_MODIFIED
    if container.state == "dead" and is_stopped(container.spec):
        return _NOT_MODIFIED  # An error would keep `docker compose down` from ever removing it.
    require_stopped(stop_container(request.client, container, _stop_options(request)))
    return _DONE


def _stop_options(request: Request) -> api.StopOptions:
    timeout = request.query.get("t", "")
    timeout_s = None if not timeout else -1 if timeout == "-1" else request.get_int("t")
    return stop_options(request.query.get("signal"), timeout_s)


def _restart_container(request: Request) -> Response:
    container = container_of(request)
    if container.is_standalone:
        start_container(request.client, container, _stop_options(request))
    else:
        _stop_container(request)
    return _DONE


def _kill_container(request: Request) -> Response:
    container, signal = container_of(request), request.query.get("signal") or "KILL"
    require_stopped(kill_task(request.client, running_task(container), signal))
    return _DONE


def _remove_container(request: Request) -> Response:
    client, container = request.client, container_of(request)
    if request.get_bool("link"):
        raise ApiError("A link can't be removed. Connect the container again without it.")
    if container.state in ALIVE_STATES and not request.get_bool("force"):
        raise ConflictError(
            f'cannot remove container "/{container.service.name}": container is '
            f"{container.state}: stop the container before removing or force remove"
        )
    if container.state == "running":
        task = running_task(container)
        with suppress(SwarmError):  # The container may have ended by itself.
            kill_task(client, task)
    elif not container.is_standalone:
        raise ConflictError(
            f"cannot remove container {container.service.name}: it is kept as its service's "
            "history. See 'docker swarm update --task-history-limit'."
        )
    if container.is_standalone:
        remove_if_exists(client, container.service.id)
        if container.state != "dead":
            # Wait until the container is gone, because the client may remove its volumes next.
            for _ in watch_briefly(client, container, REPORT_TIMEOUT_S):
                pass
        if request.get_bool("v"):
            with suppress(SwarmError):  # Docker also ignores a volume that it can't remove.
                remove_anonymous_volumes(client, container.service, container.spec)
    return _DONE


def _rename_container(request: Request) -> Response:
    container, name = container_of(request), request.query.get("name", "").removeprefix("/")
    require_standalone(container, "rename")
    if not name:
        raise ApiError("Neither old nor new names may be empty")
    _check_name_free(request.client, name)

    def rename(spec: api.ServiceSpec) -> None:
        spec.annotations.name = name

    request.client.services.edit(container.service.id, rename)
    return _DONE


def _wait_container(request: Request) -> Stream:
    condition = request.query.get("condition") or "not-running"
    if condition not in ("not-running", "next-exit", "removed"):
        raise ApiError(f'invalid condition: "{condition}"')
    container = container_of(request)
    if condition == "not-running" and container.state == "dead":
        raise ConflictError(
            f"The node of container {container.service.name} is down, so its exit code is unknown."
        )
    client = request.client.clone()
    is_unplaced = container.state == "created" and not container.spec.unstarted
    awaits_start = condition == "not-running" and is_unplaced

    def pieces() -> Iterator[bytes]:
        code = EXIT_NOT_STARTED if awaits_start else container.exit_code
        if condition != "not-running" or container.state in ALIVE_STATES or awaits_start:
            changes = watch_container(client, container)
            runs = next(changes)
            earlier = {key for key, task in runs.tasks.items() if is_terminal(task)}
            if container.task is not None and not is_terminal(container.task.task):
                earlier.discard(container.task.task.id)
            yield b""  # Clients start the container once they have the response's headers.
            while condition == "removed" or _next_exit(runs, earlier) is None:
                if (changed := next(changes, None)) is None:
                    break
                runs = changed
                if awaits_start and runs.tasks and all(map(is_terminal, runs.tasks.values())):
                    break
            code = code if (found := _next_exit(runs, earlier)) is None else found
        yield json.dumps({"StatusCode": code, "Error": None}).encode() + b"\n"

    return Stream(client, "application/json", pieces())


def _next_exit(runs: Runs, earlier: set[str]) -> int | None:
    """Return the exit code of the container's newest finished task, or None if there is none.

    Tasks whose ids are in `earlier` are skipped.
    """
    for task in sorted(runs.tasks.values(), key=lambda task: -task.meta.created_at_ns):
        if is_terminal(task) and task.id not in earlier:
            if task.status.container.HasField("exit_code"):
                return task.status.container.exit_code
            if task.status.state != api.TASK_STATE_SHUTDOWN:
                return EXIT_NOT_STARTED
    return None


def _prune_containers(request: Request) -> Json:
    removed = prune_containers(request.client, request.filters)
    return {"ContainersDeleted": [found.id for found in removed] or None, "SpaceReclaimed": 0}


ROUTES = (
    Route("POST", "/containers/create", _create_container),
    Route("POST", "/containers/prune", _prune_containers),
    Route("POST", "/containers/{id}/start", _start_container),
    Route("POST", "/containers/{id}/stop", _stop_container),
    Route("POST", "/containers/{id}/restart", _restart_container),
    Route("POST", "/containers/{id}/kill", _kill_container),
    Route("POST", "/containers/{id}/rename", _rename_container),
    Route("POST", "/containers/{id}/wait", _wait_container),
    Route("DELETE", "/containers/{id}", _remove_container),
)
