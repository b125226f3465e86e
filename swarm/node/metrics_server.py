"""A small HTTP server that answers `GET /metrics` on swarmd's event loop.

Anyone who reaches the port can call it, so it limits connections, request size, time and CPU use.
The server of prometheus-client has no such limits, and aiohttp's would take 12 MiB of memory.
"""

import asyncio
import gzip
import http.client
import io
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from email.message import Message
from http import HTTPStatus

from prometheus_client.exposition import gzip_accepted

from swarm.host.background import Background
from swarm.host.metrics import CONTENT_TYPES, Format
from swarm.host.sockets.connection_limit import ConnectionLimit
from swarm.host.sockets.listener import Listener

CONNECTIONS_MAX = 16
REQUEST_BYTES_MAX = 8192
# A client has this long to send its request and to read the answer.
REQUEST_TIMEOUT_S = 15.0
# Pages are built one at a time with this pause between them, which leaves CPU time for Raft.
_BUILD_PAUSE_S = 0.05


@dataclass(frozen=True, slots=True)
class _Response:
    status: HTTPStatus
    body: bytes
    headers: tuple[str, ...] = ("Content-Type: text/plain",)

    def to_bytes(self) -> bytes:
        status_line = f"HTTP/1.1 {self.status.value} {self.status.phrase}"
        lines = (status_line, *self.headers, f"Content-Length: {len(self.body)}")
        return "\r\n".join((*lines, "Connection: close", "", "")).encode() + self.body


_BAD_REQUEST = _Response(HTTPStatus.BAD_REQUEST, b"The request is too large or is not HTTP.\n")
_NOT_FOUND = _Response(HTTPStatus.NOT_FOUND, b"This port serves only GET /metrics.\n")


class MetricsServer:
    """Answers one request on each connection, with the page that `build_page` returns."""

    def __init__(
        self, listening: socket.socket, build_page: Callable[[Format], Awaitable[bytes]]
    ) -> None:
        self._build_page = build_page
        self._building = asyncio.Lock()
        self._next_build_at = 0.0
        self._build_by_format: dict[Format, asyncio.Task[bytes]] = {}
        self._background = Background()
        self._connections = ConnectionLimit(CONNECTIONS_MAX)
        self._listener = Listener(listening, self._on_accept)

    async def close(self) -> None:
        self._listener.close()
        await self._background.cancel()
        for build in self._build_by_format.values():
            build.cancel()

    def _on_accept(self, connection: socket.socket) -> None:
        client = self._background.spawn(self._serve_client(connection))
        client.add_done_callback(lambda _: connection.close())
        self._connections.add(connection, client)

    async def _serve_client(self, connection: socket.socket) -> None:
        with suppress(OSError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                response = await self._respond(await _read_head(connection))
                await asyncio.get_running_loop().sock_sendall(connection, response.to_bytes())

    async def _respond(self, head: bytes) -> _Response:
        try:
            method, path, headers = _parse_head(head)
        except (ValueError, http.client.HTTPException):
            return _BAD_REQUEST
        if (method, path) != ("GET", "/metrics"):
            return _NOT_FOUND
        wants_openmetrics = "application/openmetrics-text" in headers.get("Accept", "")
        text_format = "openmetrics" if wants_openmetrics else "text"
        content_type = f"Content-Type: {CONTENT_TYPES[text_format]}"
        page = await self._share_build(text_format)
        if not gzip_accepted(headers.get("Accept-Encoding", "")):
            return _Response(HTTPStatus.OK, page, (content_type,))
        # zlib releases Python's global lock, so this thread doesn't delay the event loop.
        compressed = await asyncio.to_thread(gzip.compress, page, compresslevel=1)
        return _Response(HTTPStatus.OK, compressed, (content_type, "Content-Encoding: gzip"))

    async def _share_build(self, text_format: Format) -> bytes:
        """Return the page that is being built, or build a new one.

        Every manager's Prometheus asks for the page. If a slow page were built for each of them in
        turn, they would all time out. A build also continues if its client is disconnected.
        Otherwise a flood of connections could make the agent measure many times at once.
        """
        builds = self._build_by_format
        if text_format not in builds:
            builds[text_format] = asyncio.create_task(self._build_after_pause(text_format))
            builds[text_format].add_done_callback(lambda _: builds.pop(text_format))
        return await asyncio.shield(builds[text_format])

    async def _build_after_pause(self, text_format: Format) -> bytes:
        clock = asyncio.get_running_loop().time
        async with self._building:
            await asyncio.sleep(self._next_build_at - clock())
            try:
                return await self._build_page(text_format)
            finally:
                self._next_build_at = clock() + _BUILD_PAUSE_S


async def _read_head(connection: socket.socket) -> bytes:
    """Read until the headers end, the client stops sending, or the size limit is reached."""
    loop, head = asyncio.get_running_loop(), b""
    while b"\r\n\r\n" not in head and len(head) < REQUEST_BYTES_MAX:
        received = await loop.sock_recv(connection, REQUEST_BYTES_MAX - len(head))
        if not received:
            break
        head += received
    return head


def _parse_head(head: bytes) -> tuple[str, str, Message]:
    """Return a request's method, path and headers. Raise ValueError or HTTPException."""
    if b"\r\n\r\n" not in head:
        raise ValueError("the headers don't end")
    lines = io.BytesIO(head)
    method, target, _version = lines.readline().decode("ascii").split()
    return method, target.partition("?")[0], http.client.parse_headers(lines)
