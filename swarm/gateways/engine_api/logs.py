"""The streaming endpoints for logs and events."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from urllib.parse import quote_plus

from swarm import api
from swarm.client import Client
from swarm.client.operations.filters import matcher, parse_moment
from swarm.client.operations.logs import follow_logs, log_options
from swarm.gateways.engine_api import protocol
from swarm.gateways.engine_api.containers.lookup import container_of
from swarm.model.docker.events import DOCKER_KINDS, event_to_json
from swarm.model.docker.json_values import ApiError
from swarm.model.services.containers import is_container
from swarm.model.time.times import fixed_nano


def _service_logs(request: protocol.Request) -> protocol.Stream:
    """Stream a service's logs. As in Docker, `follow` continues after the last task's end."""
    view = request.client.services.get(request.path["id"])
    return _stream_logs(request, view.service.id, view.service.id, view.spec, until_removed=True)


def _task_logs(request: protocol.Request) -> protocol.Stream:
    view = request.client.tasks.get(request.path["id"])
    return _stream_logs(request, view.task.id, view.task.service_id, view.spec)


def _container_logs(request: protocol.Request) -> protocol.Stream:
    """Stream a container's logs. With `follow`, the stream ends when the container stops."""
    container = container_of(request)
    service_id = container.task.task.service_id if container.task else container.service.id
    may_write = not container.spec.unstarted and container.state != "exited"
    return _stream_logs(
        request, container.service.id, service_id, container.spec, may_follow=may_write
    )


def _stream_logs(
    request: protocol.Request,
    reference: str,
    service_id: str,
    spec: api.ServiceSpec,
    *,
    may_follow: bool = True,
    until_removed: bool = False,
) -> protocol.Stream:
    """Stream a service's or task's logs. Without a TTY, stdout and stderr are multiplexed."""
    query = request.query
    options = log_options(query.get("since"), query.get("until"), query.get("tail", "all"))
    options.follow = may_follow and request.get_bool("follow")
    options.until_stopped = is_container(spec)
    options.until_removed = until_removed
    options.stdout, options.stderr = request.get_bool("stdout"), request.get_bool("stderr")
    if not (options.stdout or options.stderr):
        raise ApiError("Bad parameters: you must choose at least one stream")
    client = request.client.clone()
    timestamps, details = request.get_bool("timestamps"), request.get_bool("details")
    framed = _no_frame if spec.task.container.tty else protocol.frame

    def pieces() -> Iterator[bytes]:
        warnings: list[str] = []
        for answer in follow_logs(client, [reference], options):
            warnings += answer.warnings
            yield b"".join(
                framed(_stream_of(line), _format_line(line, service_id, timestamps, details))
                for line in answer.lines
            )
        if warnings:
            yield framed(protocol.ERROR, f"Error grabbing logs: {'; '.join(warnings)}\n".encode())

    return protocol.Stream(
        client, protocol.RAW if framed is _no_frame else protocol.MULTIPLEXED, pieces()
    )


def _no_frame(_: int, data: bytes) -> bytes:
    return data


def _stream_of(line: api.LogLine) -> int:
    return protocol.STDERR if line.stream == api.LOG_STREAM_STDERR else protocol.STDOUT


def _format_line(line: api.LogLine, service_id: str, timestamps: bool, details: bool) -> bytes:
    text = f"{fixed_nano(line.timestamp_ns)} " if timestamps else ""
    if details:
        origin = {"node": line.node_id, "service": service_id, "task": line.task_id}
        pairs = (f"com.docker.swarm.{noun}.id={quote_plus(key)}" for noun, key in origin.items())
        text += f"{','.join(pairs)} "
    return text.encode() + line.data + (b"" if line.partial else b"\n")


def stream_events(
    request: protocol.Request,
    select: Callable[[Iterable[api.ClusterEvent]], Iterable[api.ClusterEvent]] = iter,
) -> protocol.Stream:
    """Stream the events that pass the request's filters. `select` can hide events or attributes."""
    passes = matcher(request.client, "event", request.filters)
    kinds = [kind.lower() for kind in request.filters.get("type", DOCKER_KINDS)]
    message = api.EventsRequest(
        since_ns=parse_moment("since", request.query.get("since")),
        until_ns=parse_moment("until", request.query.get("until")),
        # A standalone container is stored as a service. Managers report its events as service
        # events unless the request also asks for container events.
        kinds={*kinds, "container"} if "service" in kinds else kinds,
    )
    client: Client = request.client.clone()

    def lines() -> Iterator[bytes]:
        # The first gRPC response has no events, and its empty chunk flushes the HTTP headers.
        # Clients wait for the headers before they trigger the events that they want to observe.
        for answer in client.cluster.events(message):
            events = select(event for event in answer.events if event.kind in kinds)
            chosen = filter(passes, events)
            yield b"".join(json.dumps(event_to_json(e)).encode() + b"\n" for e in chosen)

    return protocol.Stream(client, "application/json", lines())


ROUTES = (
    protocol.Route("GET", "/services/{id}/logs", _service_logs),
    protocol.Route("GET", "/tasks/{id}/logs", _task_logs),
    protocol.Route("GET", "/containers/{id}/logs", _container_logs),
    protocol.Route("GET", "/events", stream_events),
)
