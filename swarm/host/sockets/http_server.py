"""Serves an aiohttp application to clients that may be hostile.

aiohttp limits single headers, but not how many connections it keeps or how much each one buffers.
Here a connection has limits on its number, bytes and time until a handler calls `trust_client`.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import socket
import ssl
import traceback
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import cache
from typing import cast

from aiohttp import web, web_fileresponse
from aiohttp.http_exceptions import HttpProcessingError

from swarm.host.background import Background
from swarm.host.sockets.connection_limit import ConnectionLimit
from swarm.host.sockets.listener import Listener, allow_many_connections, is_closed
from swarm.model.limits import HttpLimits

log = logging.getLogger(__name__)

# When the server stops, requests get this long to finish. A frozen client can't keep it running.
_SHUTDOWN_S = 1.0
# A failed request leaves its buffers in reference cycles. Python starts a collection by the number
# of objects, so it would let hundreds of MiB pile up.
_CONNECTIONS_PER_COLLECTION = 32
# Freezing keeps the collections short. Each further call would keep that moment's garbage forever.
_freeze_once = cache(gc.freeze)
_closed_count = itertools.count(1)
# All connections read into this buffer, and copy the bytes immediately.
_BUFFER = memoryview(bytearray(256 << 10))
_UNTRUSTED_READ_BYTES = 4 << 10
# The event loop misses a disconnect while reading is paused or after an EOF, so we poll for it.
_CLOSED_POLL_S = 0.2
# With 64 connections of strangers ahead of it, a real login waits about a second.
_LOGIN_INTERVAL_S = 0.02
_CLIENT_ERRORS = (HttpProcessingError, web.RequestPayloadError, UnicodeError, ConnectionError)

TlsContext = Callable[[], Awaitable[ssl.SSLContext]]


@asynccontextmanager
async def serve_http(
    app: web.Application,
    listening: socket.socket,
    limits: HttpLimits,
    *,
    tls_context: TlsContext | None = None,
    cancels_handlers: bool = False,
) -> AsyncGenerator[None]:
    """Serve `app` during the block, and close `listening` afterwards.

    `tls_context` is called for each connection, and may raise OSError to close it. With
    `cancels_handlers`, a handler is cancelled when its client disconnects.
    """
    # asyncio's sendfile bypasses the transport. If the connection closes, it raises RuntimeError or
    # never returns. This is the switch behind AIOHTTP_NOSENDFILE, which is read only on import.
    web_fileresponse.NOSENDFILE = True  # pyright: ignore[reportAttributeAccessIssue]
    app.on_response_prepare.append(_prepare_response)
    runner = web.AppRunner(app, handler_cancellation=cancels_handlers, shutdown_timeout=_SHUTDOWN_S)
    await runner.setup()
    untrusted, guards = ConnectionLimit(limits.connections), Background()
    _freeze_once()

    def on_accept(accepted: socket.socket) -> None:
        assert runner.server is not None
        connection = _Connection(runner.server, accepted, limits)
        guard = guards.spawn(connection.guard(tls_context))
        guard.add_done_callback(lambda _: connection.close_unless_trusted())
        untrusted.add(accepted, guard)

    allow_many_connections()
    listening.setblocking(False)
    try:
        with closing(Listener(listening, on_accept)):
            yield
    finally:
        await runner.cleanup()
        await guards.cancel()


def trust_client(request: web.Request) -> None:
    """Lift the limits of the request's connection. The application must limit it from now on."""
    cast("_Connection", request.protocol).lift_limits()


class LoginThrottle:
    """Spaces out the checks of strangers' passwords, because each one costs a call to a manager."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def obey_rate_limit(self, request: web.Request) -> None:
        """Raise ConnectionError if the client has left, so that the queue can't grow forever."""
        async with self._lock:
            if request.transport is None:
                raise ConnectionError("The client has left.")
            await asyncio.sleep(_LOGIN_INTERVAL_S)


async def _prepare_response(request: web.Request, response: web.StreamResponse) -> None:
    cast("_Connection", request.protocol).prepare_response(response)


class _Connection(web.RequestHandler, asyncio.BufferedProtocol):
    def __init__(self, server: web.Server, accepted: socket.socket, limits: HttpLimits) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            # An access log would contain the dashboard's login code.
            access_log=None,  # pyright: ignore[reportArgumentType] - aiohttp documents None
            max_line_size=limits.received_bytes // 2,
            max_field_size=limits.received_bytes // 2,
            # A few compressed bytes could fill the memory.
            auto_decompress=False,
        )
        self._socket, self._limits = accepted, limits
        # aiohttp forgets its transport before a client has read the last response.
        self._opened: asyncio.Transport | None = None
        self._received_bytes = 0
        self._is_trusted = False
        self._is_trusted_or_lost = asyncio.Event()
        self._deadline: asyncio.Timeout | None = None
        self._next_poll: asyncio.TimerHandle | None = None

    async def guard(self, tls_context: TlsContext | None) -> None:
        """Start serving, and return when the connection is trusted, lost or out of time."""
        with suppress(OSError):
            async with asyncio.timeout(self._limits.timeout_s) as deadline:
                self._deadline = deadline
                try:
                    tls = await tls_context() if tls_context else None
                    await self._loop.connect_accepted_socket(lambda: self, self._socket, ssl=tls)
                    await self._is_trusted_or_lost.wait()
                finally:
                    self._deadline = None

    def close_unless_trusted(self) -> None:
        if self._is_trusted:
            return
        if next(_closed_count) % _CONNECTIONS_PER_COLLECTION == 0:
            gc.collect()
        if self._opened is None:
            self._socket.close()
        else:
            # In older Pythons, this fails if the TLS transport has been closed twice.
            with suppress(AttributeError):
                self._opened.abort()

    def lift_limits(self) -> None:
        if self._is_full and self.transport is not None:
            self.transport.resume_reading()
        self._is_trusted = True
        self._is_trusted_or_lost.set()

    def prepare_response(self, response: web.StreamResponse) -> None:
        """Give the client time to read the response and to send its next request."""
        if self._is_trusted or self._deadline is None or self._deadline.expired():
            return
        is_stream = not isinstance(response, web.Response | web.FileResponse)
        self._deadline.reschedule(None if is_stream else self._loop.time() + self._limits.timeout_s)
        # Ask the client to reconnect while its next request would still fit into the limit.
        if is_stream or self._received_bytes > self._limits.received_bytes // 2:
            response.force_close()
            response.headers["Connection"] = "close"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._opened = cast("asyncio.Transport", transport)
        super().connection_made(transport)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002
        return _BUFFER if self._is_trusted else _BUFFER[:_UNTRUSTED_READ_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        # One total covers long headers, bodies, and requests that are sent ahead of their turn.
        if self._is_full:
            self.close_unless_trusted()
            return
        self._received_bytes += nbytes
        self.data_received(bytes(_BUFFER[:nbytes]))
        if self._is_trusted or self.transport is None:
            return
        # An upload can arrive before its client has been authenticated, so it isn't an error yet.
        if self._is_full:
            self.transport.pause_reading()
        # aiohttp pauses too, when many requests wait for their turn.
        if not self.transport.is_reading():
            self._abort_when_closed()

    def eof_received(self) -> bool:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Stay open for the answer if a client such as socat has only stopped sending.

        With TCP, such a client looks like one that has gone away.
        """
        if self._socket.family != socket.AF_UNIX or is_closed(self._socket):
            return False
        self.close()  # aiohttp finishes the current request first.
        self._abort_when_closed()
        return True

    def _abort_when_closed(self) -> None:
        if self._opened is None or self._socket.fileno() < 0:
            return
        if self._next_poll is not None:
            self._next_poll.cancel()
        if is_closed(self._socket):
            self._opened.abort()
        else:
            self._next_poll = self._loop.call_later(_CLOSED_POLL_S, self._abort_when_closed)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._is_trusted_or_lost.set()
        super().connection_lost(exc)

    def log_exception(
        self, *_: object, exc_info: BaseException | None = None, **__: object
    ) -> None:
        # Errors about malformed requests quote them, and they may contain credentials.
        if exc_info is None or isinstance(exc_info, _CLIENT_ERRORS):
            return
        if self._is_trusted:
            log.error("A request failed.", exc_info=exc_info)
        else:
            frame = traceback.extract_tb(exc_info.__traceback__)[-1]
            _warn_once(f"{type(exc_info).__name__} at {frame.filename}:{frame.lineno}")

    @property
    def _is_full(self) -> bool:
        return not self._is_trusted and self._received_bytes > self._limits.received_bytes


@cache
def _warn_once(error: str) -> None:
    """Log an error only the first time, because a stranger could repeat it to flood the log."""
    log.warning("A request failed with %s. This is logged only once.", error)
