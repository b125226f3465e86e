"""Attach to a container's main process, as `docker run` and `docker attach` do."""

from __future__ import annotations

import socket
from contextlib import suppress

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.logs import follow_logs
from swarm.client.operations.runs import await_end, watch_container
from swarm.gateways.engine_api import protocol
from swarm.gateways.engine_api.containers.lookup import container_of, running_task
from swarm.gateways.engine_api.containers.stdio import Relay, Streams, Write, detach_keys
from swarm.model.services.containers import Container, is_stopped
from swarm.model.services.tasks import is_terminal

# Maps each attached client's relay to its container id. A terminal resize arrives as a separate
# HTTP request, whose handler uses this map to find the relays.
_container_id_by_relay: dict[Relay, str] = {}


def _attach_container(request: protocol.Request) -> protocol.Hijack:
    container, shared = container_of(request), request.client
    spec = container.spec.task.container
    outputs = {protocol.STDOUT: "stdout", protocol.STDERR: "stderr"}
    streams = Streams(
        stdin=request.get_bool("stdin") and spec.open_stdin,
        outputs=[stream for stream, name in outputs.items() if request.get_bool(name)],
        raw=spec.tty,
        keys=detach_keys(request.query.get("detachKeys", ""), tty=spec.tty),
    )
    follows = request.get_bool("stream")
    replays = request.get_bool("logs") and not streams.stdin and container.state != "created"
    client, relay = request.client.clone(), Relay()

    def talk(write: Write) -> None:
        if replays:
            _replay_log(client, container, write, follow=follows)
        elif follows and (task_id := _await_run(client, container)):
            end = relay.exchange(client, api.AttachStart(reference=task_id), write)
            if container.spec.remove_after_ns and end.HasField("exit_code"):
                _remove_once_ended(shared, container, task_id)

    def serve(connection: socket.socket) -> None:
        _container_id_by_relay[relay] = container.id
        try:
            relay.serve(client, connection, streams, talk)
        finally:
            del _container_id_by_relay[relay]

    return protocol.Hijack(client, streams.content_type, serve)


def _await_run(client: Client, container: Container) -> str:
    """Wait for the container's current or next task to be scheduled, and return the task's id.

    Return "" if the container is removed first.
    """
    known = container.task.task if container.task else api.Task()
    for runs in watch_container(client, container):
        for task in runs.tasks.values():
            is_later = task.meta.created_at_ns > known.meta.created_at_ns
            is_current = task.id == known.id and not is_terminal(known)
            is_due = task.desired_state == api.TASK_STATE_RUNNING and task.node_id
            if (is_later or is_current) and (is_due or task.status.HasField("container")):
                return task.id
    return ""


def _remove_once_ended(client: Client, container: Container, task_id: str) -> None:
    """Remove a `docker run --rm` container once its task has ended.

    Call this only after the attached client has received all of the output.
    """
    ended = await_end(client, container, task_id)
    with suppress(NotFoundError):  # The cluster may have removed the container already.
        # `docker restart` shuts the task down too, but it doesn't stop the container.
        is_shut_down = ended is None or ended.status.state == api.TASK_STATE_SHUTDOWN
        if not is_shut_down or is_stopped(client.services.get(container.service.id).spec):
            client.services.remove(container.service.id)


def _replay_log(client: Client, container: Container, write: Write, *, follow: bool) -> None:
    options = api.LogOptions(follow=follow, tail=-1, stdout=True, stderr=True, until_stopped=True)
    for answer in follow_logs(client, [container.service.id], options):
        for line in answer.lines:
            stream = protocol.STDERR if line.stream == api.LOG_STREAM_STDERR else protocol.STDOUT
            write(stream, line.data + (b"" if line.partial else b"\n"))


def _resize_container(request: protocol.Request) -> None:
    container, size = container_of(request), (request.get_int("h"), request.get_int("w"))
    relays = [relay for relay, key in list(_container_id_by_relay.items()) if key == container.id]
    for relay in relays:
        relay.resize(*size)
    if not relays and container.spec.task.container.tty:
        _resize_unattached(request.client, running_task(container), *size)


def _resize_unattached(client: Client, task: api.Task, rows: int, columns: int) -> None:
    start = api.AttachInput(start=api.AttachStart(reference=task.id))
    size = api.AttachInput(size=api.TerminalSize(rows=rows, columns=columns))
    for _ in client.tasks.attach(iter((start, size))):
        pass  # The manager ends the call after the last input.


ROUTES = (
    protocol.Route("POST", "/containers/{id}/attach", _attach_container),
    protocol.Route("POST", "/containers/{id}/resize", _resize_container),
)
