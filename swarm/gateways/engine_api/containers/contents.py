"""The files and processes of a container, for `docker cp`, `export`, `diff`, `commit` and `top`."""

from __future__ import annotations

import json
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.container_lookup import get_container
from swarm.client.operations.runs import watch_briefly
from swarm.gateways.engine_api.containers.listing import expand_placeholders, node_of
from swarm.gateways.engine_api.containers.lookup import container_of, running_task
from swarm.gateways.engine_api.protocol import ConflictError, Request, Response, Route, Stream
from swarm.images.image_settings import apply_changes, merge_settings, select_settings
from swarm.model.docker.container import container_to_json
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.docker.path_stat import PATH_STAT_HEADER, path_stat_to_header
from swarm.model.services.containers import Container
from swarm.model.services.tasks import is_desired_running

_CHUNK_BYTES = 1 << 20
# This limit is very high because archives are streamed to the container and never stored here.
_ARCHIVE_BYTES_MAX = 1 << 40
# Wait this long for a node to fetch the image of a container that was just created.
_PREPARE_TIMEOUT_S = 300.0


@contextmanager
def _open_files(request: Request) -> Generator[tuple[str, str]]:
    """Yield the id of the task that holds the container's filesystem, and the requested path.

    A NotFoundError inside the `with` block is raised again with Docker's missing-file message.
    """
    path = request.query.get("path")
    if not path:
        raise ApiError("bad parameter: path cannot be empty")
    task_id = _await_prepared(request.client, container_of(request))
    try:
        yield task_id, path
    except NotFoundError:
        name = request.path["id"]
        raise NotFoundError(f"Could not find the file {path} in container {name}") from None


def _await_prepared(client: Client, container: Container) -> str:
    if container.task is not None and container.state != "created":
        return container.task.task.id
    for runs in watch_briefly(client, container, _PREPARE_TIMEOUT_S):
        for task in runs.tasks.values():
            if task.status.err and task.status.state > api.TASK_STATE_RUNNING:
                raise ConflictError(task.status.err)
            if is_desired_running(task) and task.status.state >= api.TASK_STATE_READY:
                return task.id
    raise ConflictError(f"No node has prepared container {container.service.name}.")


def _stat_path(request: Request) -> Response:
    with _open_files(request) as place:
        found = request.client.tasks.stat_path(*place)
    return Response(200, headers={PATH_STAT_HEADER: path_stat_to_header(found)})


def _read_archive(request: Request) -> Stream:
    with _open_files(request) as place, ExitStack() as on_error:
        client = on_error.enter_context(request.client.clone())
        found, chunks = client.tasks.read_files(*place)
        on_error.pop_all()
    return Stream(
        client, "application/x-tar", chunks, {PATH_STAT_HEADER: path_stat_to_header(found)}
    )


def _write_archive(request: Request) -> None:
    with _open_files(request) as (task_id, path):
        chunks = iter(partial(request.upload.read, _CHUNK_BYTES), b"")
        request.client.tasks.write_files(task_id, path, chunks)


def _read_root(request: Request, *, list_changes: bool) -> Stream:
    task_id = _await_prepared(request.client, container_of(request))
    client = request.client.clone()
    content_type = "application/json" if list_changes else "application/x-tar"
    # Wait for the first chunk here, so that a refusal gets an error status even from a slow node.
    with ExitStack() as on_error:
        chunks = on_error.enter_context(client).tasks.read_root(task_id, list_changes=list_changes)
        first = next(chunks, b"")
        on_error.pop_all()
    return Stream(client, content_type, chain([first], chunks))


def _commit_container(request: Request) -> Response:
    client, query = request.client, request.query
    container = get_container(client, query.get("container", ""))
    expanded = expand_placeholders(container, node_of(client, container))
    # A task's labels are left out, because they would be wrong for the next container.
    labels = {"Labels": dict(container.spec.task.container.labels)}
    own = select_settings(container_to_json(expanded)["Config"] | labels)
    settings = merge_settings(own, select_settings(request.body))
    changes = request.get_all("changes")
    apply_changes(settings, changes)  # Refuse an invalid change before any file is read.
    repository, tag = query.get("repo", ""), query.get("tag")
    commit = api.CommitContainerRequest(
        task_id=_await_prepared(client, container),
        name=f"{repository}:{tag}" if repository and tag else repository,
        settings_json=json.dumps(settings),
        changes=changes,
        author=query.get("author", ""),
        comment=query.get("comment", ""),
        pause="pause" not in query or request.get_bool("pause"),
    )
    return Response(201, {"Id": client.tasks.commit(commit).config_digest})


def _list_processes(request: Request) -> Json:
    task = running_task(container_of(request))
    table = request.client.tasks.list_processes(task.id, request.query.get("ps_args", ""))
    return {"Titles": list(table.titles), "Processes": [list(row.cells) for row in table.rows]}


ROUTES = (
    Route("HEAD", "/containers/{id}/archive", _stat_path),
    Route("GET", "/containers/{id}/archive", _read_archive),
    Route("PUT", "/containers/{id}/archive", _write_archive, upload_bytes_max=_ARCHIVE_BYTES_MAX),
    Route("GET", "/containers/{id}/export", partial(_read_root, list_changes=False)),
    Route("GET", "/containers/{id}/changes", partial(_read_root, list_changes=True)),
    Route("POST", "/commit", _commit_container),
    Route("GET", "/containers/{id}/top", _list_processes),
)
