"""The HTTP server, which dispatches requests to handlers and maps errors to status codes."""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, cast
from urllib.parse import parse_qsl

from aiohttp import web
from aiohttp.typedefs import Handler

from swarm.client import Client, SwarmError
from swarm.gateways.engine_api import (
    all_logs,
    build,
    cluster,
    containers,
    disk_usage,
    images,
    logs,
    networks,
    nodes,
    registries,
    secrets_configs,
    services,
    system,
    tasks,
    volumes,
)
from swarm.gateways.engine_api.errors import describe_error
from swarm.gateways.engine_api.limited import limit_routes
from swarm.gateways.engine_api.protocol import Hijack, Request, Response, Route, Stream
from swarm.gateways.engine_api.shown_services import ShownServices
from swarm.gateways.engine_api.upload import open_upload
from swarm.host.sockets.http_server import trust_client
from swarm.model.docker.access import Access
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.docker.versions import API_VERSION, MIN_API_VERSION

# The first matching route wins, and `build` has one for the containers of buildx.
_NOUNS = (
    build, system, cluster, nodes, services, tasks, containers, disk_usage, volumes,
    secrets_configs, networks, images, registries, logs, all_logs,
)  # fmt: skip
ROUTES = tuple(route for noun in _NOUNS for route in noun.ROUTES)
# A worker answers these routes for its own containers, networks and volumes
# (docs/design/containers.md).
_LOCAL_PATHS = (
    "/containers/json", "/containers/{id}/json", "/containers/{id}/logs", "/containers/{id}/top",
    "/containers/{id}/stats", "/containers/{id}/exec", "/exec/{id}/start",
    "/networks", "/networks/{id}", "/volumes", "/volumes/{id}",
)  # fmt: skip
log = logging.getLogger(__name__)
# The thread pool sizes for ordinary requests and for long-lived streams (logs, events, exec).
THREADS, FOLLOWERS = 64, 1024
# A limited socket runs few requests at a time, so that its clients can't keep the manager busy.
_LIMITED_THREADS = 2
# Send a stream's HTTP headers after this delay even without data, so clients don't time out.
_STATUS_WITHIN_S = 0.5
# The maximum HTTP body size. It is large enough for any request that the managers accept.
_BODY_BYTES_MAX = 4 << 20
_FORM_TYPE = "application/x-www-form-urlencoded"
_FORM_FIELDS_MAX = 100  # no route has nearly as many parameters
_FOREVER_S = 1e9


class Server:
    """The Engine API server. Run `app` with an aiohttp runner. All requests share `client`."""

    def __init__(self, client: Client, access: Access) -> None:
        self._client = client
        # If the client knows several nodes, it should skip the workers and ask a manager.
        is_only_node = len(client.endpoints) == 1 and client.endpoints[0].is_unix
        self._local_client = client.clone(accepts_local=True) if is_only_node else client
        threads = THREADS if access is Access.FULL else _LIMITED_THREADS
        self._threads = ThreadPoolExecutor(threads, thread_name_prefix="engine-api")
        self._followers = ThreadPoolExecutor(FOLLOWERS, thread_name_prefix="engine-api-follower")
        self._shown_services = ShownServices()
        self.app = web.Application(client_max_size=_BODY_BYTES_MAX)
        if access is Access.FULL:
            self.app.middlewares.append(_trust_everybody)
        # Clients omit the /vX.Y URL prefix until they have negotiated an API version.
        for version in ("", "/v{version:[0-9]+[.][0-9]+}"):
            self.app.router.add_get(f"{version}/_ping", self._handle_ping)
            for route in limit_routes(ROUTES, access):
                self.app.router.add_route(
                    route.method,
                    version + route.path,
                    self._make_handler(route),
                    expect_handler=None,
                )
        handle_others = _handle_unknown if access is Access.FULL else _handle_forbidden
        self.app.router.add_route("*", "/{path:.*}", handle_others)

    async def _handle_ping(self, _request: web.Request) -> web.Response:
        headers = await _in_thread(self._threads, system.ping_headers, self._client)
        return web.Response(text="OK", headers=headers)

    def _make_handler(self, route: Route) -> Callable[[web.Request], Any]:
        is_local = route.path in _LOCAL_PATHS and route.method != "DELETE"
        client = self._local_client if is_local else self._client

        async def handle(request: web.Request) -> web.StreamResponse:
            try:
                _check_version(request.match_info.get("version", API_VERSION))
                content = b"" if route.upload_bytes_max else await request.read()
                query, body = _parse_parameters(request, content)
                parsed = Request(
                    client,
                    request.match_info,
                    query,
                    request.headers,
                    body,
                    open_upload(request.content, route.upload_bytes_max),
                    self._shown_services,
                )
                answer = await _in_thread(self._threads, route.handler, parsed)
                if isinstance(answer, Stream):
                    return await self._send_stream(request, answer)
                if isinstance(answer, Hijack):
                    return await self._hijack_connection(request, answer)
                return _to_response(answer)
            except (SwarmError, ApiError) as error:
                status, message = describe_error(error)
                return _json_response({"message": message}, status)
            except ValueError as error:
                # Protobuf raises ValueError for out-of-range numbers and invalid Unicode.
                return _json_response({"message": f"invalid request: {error}"}, 400)
            except RecursionError:
                return _json_response({"message": "invalid request: it is nested too deep"}, 400)

        return handle

    async def _send_stream(self, request: web.Request, answer: Stream) -> web.StreamResponse:
        response = web.StreamResponse(
            headers={"Content-Type": answer.content_type, **answer.headers}
        )
        next_piece = _in_thread(self._followers, next, answer.pieces, None)
        try:
            # Wait briefly for the first chunk, so that an early failure gets an error status.
            await asyncio.wait([next_piece], timeout=_STATUS_WITHIN_S)
            if next_piece.done():
                next_piece.result()
            await response.prepare(request)
            while (piece := await next_piece) is not None:
                await response.write(piece)
                next_piece = _in_thread(self._followers, next, answer.pieces, None)
        except (SwarmError, ApiError) as error:
            if not response.prepared:
                raise
            # Abort the connection, so that the client doesn't mistake a truncated stream for a
            # complete one.
            log.warning("an answer is not complete: %s", error)
            if request.transport is not None:
                request.transport.abort()
        except ConnectionResetError:
            pass  # The client has hung up, as `docker run` does once it has the exit code.
        finally:
            next_piece.cancel()
            # Closing the client also unblocks the thread that waits for the next chunk.
            answer.client.close()
        return response

    async def _hijack_connection(self, request: web.Request, answer: Hijack) -> web.StreamResponse:
        response = web.Response()
        transport = request.transport
        if transport is None:
            return response
        # Hand the socket over from the event loop to a thread that uses blocking I/O.
        cast("asyncio.ReadTransport", transport).pause_reading()
        connection = cast("socket.socket", transport.get_extra_info("socket")).dup()
        # Use a huge timeout instead of None, which would clear the O_NONBLOCK flag that this socket
        # shares with the event loop's copy.
        connection.settimeout(_FOREVER_S)

        def talk() -> None:
            with connection:
                connection.sendall(_hijack_header(request, answer.content_type))
                answer.run(connection)

        try:
            await _in_thread(self._followers, talk)
        except (SwarmError, OSError) as error:
            log.debug("a conversation ended: %s", error)
        finally:
            answer.client.close()
            # If the request was cancelled, unblock the thread that is reading from the socket.
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            transport.abort()
        return response


@web.middleware
async def _trust_everybody(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Lift the limits on the full socket, whose clients upload images and have root's power."""
    trust_client(request)
    return await handler(request)


def _in_thread(
    threads: ThreadPoolExecutor, function: Callable[..., Any], *args: object
) -> asyncio.Future[Any]:
    return asyncio.get_running_loop().run_in_executor(threads, function, *args)


def _hijack_header(request: web.Request, content_type: str) -> bytes:
    """Return the HTTP response header that precedes a raw stream, as used by `docker exec`."""
    if "Upgrade" in request.headers:
        status = "101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp"
    else:
        status = "200 OK\r\nConnection: close"
    return f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n\r\n".encode()


async def _handle_unknown(_request: web.Request) -> web.Response:
    message = (
        "This socket serves the whole cluster, which doesn't support this request. See "
        "'docker service', 'docker stack' and 'swarmctl --help'."
    )
    return _json_response({"message": message}, 501)


async def _handle_forbidden(_request: web.Request) -> web.Response:
    message = (
        "This limited socket doesn't allow this request. If you trust the program with the whole "
        "cluster, give it /var/run/docker.sock."
    )
    return _json_response({"message": message}, 403)


def _check_version(version: str) -> None:
    """Raise ApiError with Docker's message if the client's API version isn't supported."""
    requested, newest, oldest = map(_parse_version, (version, API_VERSION, MIN_API_VERSION))
    if requested > newest:
        raise ApiError(
            f"client version {version} is too new. Maximum supported API version is {API_VERSION}"
        )
    if requested < oldest:
        raise ApiError(
            f"client version {version} is too old. Minimum supported API version is "
            f"{MIN_API_VERSION}, please upgrade your client to a newer version"
        )


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def _parse_parameters(request: web.Request, content: bytes) -> tuple[Mapping[str, str], Json]:
    """Return the query and the JSON body. As in Docker, a posted form is a part of the query."""
    # curl labels JSON as a form, unless it is given another type.
    is_form = request.content_type == _FORM_TYPE and not content.lstrip().startswith(b"{")
    if request.method == "POST" and is_form and b"=" in content:
        fields = parse_qsl(content.decode(), max_num_fields=_FORM_FIELDS_MAX)
        return request.rel_url.extend_query(fields).query, {}
    return request.query, _parse_body(content)


def _parse_body(text: bytes) -> Json:
    """Parse the request body. Raise ApiError unless it is empty or a JSON object."""
    try:
        found: Any = json.loads(text) if text.strip() not in (b"", b"null") else {}
    except (ValueError, RecursionError):
        found = None
    if not isinstance(found, dict):
        raise ApiError("The request is not valid JSON.")
    return cast("Json", found)


def _to_response(answer: Any) -> web.Response:
    made = answer if isinstance(answer, Response) else Response(200, answer)
    if made.content is None:
        return web.Response(status=made.status, headers=made.headers)
    return _json_response(made.content, made.status)


def _json_response(content: Any, status: int) -> web.Response:
    # Omit the charset from the content type, or Docker's client treats errors as plain text.
    body = json.dumps(content).encode() + b"\n"
    return web.Response(body=body, status=status, content_type="application/json")
