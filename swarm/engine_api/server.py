"""HTTP on a unix socket: a request to a route's answer, an error to its status."""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, cast

import grpc
from aiohttp import web

from swarm.client import Client, NotFoundError, SwarmError
from swarm.engine_api import (
    commands,
    containers,
    files,
    images,
    logs,
    networks,
    nodes,
    services,
    system,
    tasks,
    volumes,
)
from swarm.engine_api.asked import Hijack, Request, Response, Route, Stream, UnsupportedError
from swarm.model.docker.json_values import ApiError, Json

_NOUNS = (
    system, nodes, services, tasks, containers, commands, volumes, files, networks, images, logs,
)  # fmt: skip
log = logging.getLogger(__name__)
# So many questions are worked on at once, and beside them so many who follow logs or events, or run
# commands.
THREADS, FOLLOWERS = 64, 1024
# What follows has a status by then: a client may wait for that for less long than for a line.
_STATUS_WITHIN_S = 0.5
# What managers take in one request is less.
_BODY_BYTES_MAX = 4 << 20
_FOREVER_S = 1e9
_PING = {
    "Api-Version": system.API_VERSION,
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Swarm": "active/manager",
    "Cache-Control": "no-cache, no-store, must-revalidate",
}
# Of what managers refuse, in their own words.
_STATUSES = {
    grpc.StatusCode.NOT_FOUND: 404,
    grpc.StatusCode.INVALID_ARGUMENT: 400,
    grpc.StatusCode.FAILED_PRECONDITION: 400,
    grpc.StatusCode.ALREADY_EXISTS: 409,
    grpc.StatusCode.ABORTED: 409,
    grpc.StatusCode.PERMISSION_DENIED: 403,
}


class Server:
    """Use `app` with one of aiohttp's runners. `client` is shared by all requests."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="engine-api")
        self._followers = ThreadPoolExecutor(FOLLOWERS, thread_name_prefix="engine-api-follower")
        self.app = web.Application(client_max_size=_BODY_BYTES_MAX)
        # As clients ask before they know the version, and after.
        for version in ("", "/v{version:[0-9]+[.][0-9]+}"):
            self.app.router.add_get(f"{version}/_ping", _handle_ping)
            for route in (route for noun in _NOUNS for route in noun.ROUTES):
                self.app.router.add_route(
                    route.method,
                    version + route.path,
                    self._make_handler(route),
                    expect_handler=None,
                )
        self.app.router.add_route("*", "/{path:.*}", _handle_unknown)

    def _make_handler(self, route: Route) -> Callable[[web.Request], Any]:
        async def handle(request: web.Request) -> web.StreamResponse:
            try:
                _check_version(request.match_info.get("version", system.API_VERSION))
                asked = Request(
                    self._client,
                    request.match_info,
                    request.query,
                    request.headers,
                    await _read_body(request),
                )
                answer = await _in_thread(self._threads, route.answer, asked)
                if isinstance(answer, Stream):
                    return await self._send_stream(request, answer)
                if isinstance(answer, Hijack):
                    return await self._hijack_connection(request, answer)
                return _to_response(answer)
            except (SwarmError, ApiError) as error:
                return _error_response(error)
            except ValueError as error:
                # A number that its field has no room for, or text that is no Unicode.
                return _json_response({"message": f"invalid request: {error}"}, 400)

        return handle

    async def _send_stream(self, request: web.Request, answer: Stream) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": answer.content_type})
        next_piece = _in_thread(self._followers, next, answer.pieces, None)
        try:
            # What can't be followed has a status of its own.
            await asyncio.wait([next_piece], timeout=_STATUS_WITHIN_S)
            if next_piece.done():
                next_piece.result()
            await response.prepare(request)
            while (piece := await next_piece) is not None:
                await response.write(piece)
                next_piece = _in_thread(self._followers, next, answer.pieces, None)
        except SwarmError as error:
            if not response.prepared:
                raise
            # Cut off: with a proper end it would look as if that were all.
            log.warning("an answer is not complete: %s", error.message)
            if request.transport is not None:
                request.transport.abort()
        finally:
            next_piece.cancel()
            # Ends the thread that waits for the next piece, too.
            answer.client.close()
        return response

    async def _hijack_connection(self, request: web.Request, answer: Hijack) -> web.StreamResponse:
        response = web.Response()
        transport = request.transport
        if transport is None:
            return response
        # A thread reads and writes from now on, as it does with a manager.
        cast("asyncio.ReadTransport", transport).pause_reading()
        connection = cast("socket.socket", transport.get_extra_info("socket")).dup()
        # Not None: that would have the descriptor itself block, which the loop has as well.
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
            # What ends before the thread does: it may wait for something to read.
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            transport.abort()
        return response


def _in_thread(
    threads: ThreadPoolExecutor, function: Callable[..., Any], *args: object
) -> asyncio.Future[Any]:
    return asyncio.get_running_loop().run_in_executor(threads, function, *args)


def _hijack_header(request: web.Request, content_type: str) -> bytes:
    """Before what has no length and is in no chunks. Not all clients ask for another protocol."""
    if "Upgrade" in request.headers:
        status = "101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp"
    else:
        status = "200 OK\r\nConnection: close"
    return f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n\r\n".encode()


async def _handle_ping(request: web.Request) -> web.Response:
    del request
    return web.Response(text="OK", headers=_PING)


async def _handle_unknown(request: web.Request) -> web.Response:
    del request
    message = (
        "This socket serves the whole cluster, which doesn't support this request. See "
        "'docker service', 'docker stack' and 'swarmctl --help'."
    )
    return _json_response({"message": message}, 501)


def _check_version(version: str) -> None:
    """Raises ApiError, as Docker says it."""
    asked, newest, oldest = map(
        _parse_version, (version, system.API_VERSION, system.MIN_API_VERSION)
    )
    if asked > newest:
        raise ApiError(
            f"client version {version} is too new. Maximum supported API version is "
            f"{system.API_VERSION}"
        )
    if asked < oldest:
        raise ApiError(
            f"client version {version} is too old. Minimum supported API version is "
            f"{system.MIN_API_VERSION}, please upgrade your client to a newer version"
        )


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


async def _read_body(request: web.Request) -> Json:
    """Raises ApiError."""
    text = await request.read()
    try:
        found: Any = json.loads(text) if text.strip() else {}
    except (ValueError, RecursionError):
        found = None
    if not isinstance(found, dict):
        raise ApiError("The request is not valid JSON.")
    return cast("Json", found)


def _to_response(answer: Any) -> web.Response:
    made = answer if isinstance(answer, Response) else Response(200, answer)
    if made.content is None:
        return web.Response(status=made.status)
    return _json_response(made.content, made.status)


def _json_response(content: Any, status: int) -> web.Response:
    # With a charset behind it Docker's client takes an error for text.
    body = json.dumps(content).encode() + b"\n"
    return web.Response(body=body, status=status, content_type="application/json")


def _error_response(error: SwarmError | ApiError) -> web.Response:
    """Without what swarmctl puts before it: Docker's client does that, too."""
    cause = error.__cause__
    message, status = str(error), 400
    if isinstance(error, UnsupportedError):
        status = 501
    elif isinstance(error, SwarmError):
        message = error.message.removeprefix("Error response from daemon: ")
        message = message.removeprefix("Error: ")
        if isinstance(error, NotFoundError):
            status = 404
        if isinstance(cause, grpc.RpcError):
            refused = cast("grpc.Call", cause)
            status = _STATUSES.get(refused.code(), 500)
            if refused.code() in _STATUSES:
                message = refused.details() or message
    return _json_response({"message": " ".join(message.split())}, status)
