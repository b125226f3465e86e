"""Copies bytes between two sockets in both directions, with backpressure and half-close.

A relay has no buffer. It takes from one socket only what the other one has accepted, so a client
that stops reading costs this process no memory.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import time

_CHUNK_BYTES = 64 * 1024
# A connection counts as busy until it has been silent for this long, because a request or the rest
# of a response may still arrive.
PAUSE_S = 0.5
# Use TCP keepalive to detect a peer that disappears without closing its connection. The proxy must
# do this, because keepalive probes from the client or backend don't pass through it.
_KEEPALIVE = ((socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 15), (socket.TCP_KEEPCNT, 4))


class Relay:
    """Connects a client to a backend. Both sockets must be non-blocking."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._end = asyncio.Event()
        self._is_closed = False
        self._client: socket.socket | None = None
        self._spoke_last: socket.socket | None = None
        self._spoke_at = time.monotonic()
        # These count the directions that have ended, and those whose receiver takes no more bytes.
        self._finished = self._stalled = 0

    async def run(self, client: socket.socket, backend: socket.socket) -> None:
        """Relay until both sides have finished, one fails or `close` is called. Close both.

        After a failure or a cancellation, both get a reset. Half of an answer must not look whole.
        """
        self._client = client
        try:
            for source, target in ((client, backend), (backend, client)):
                _set_options(source)
                self._loop.add_reader(source, self._pass_on, source, target)
            await self._end.wait()
        finally:
            for sock in (client, backend):
                self._loop.remove_reader(sock)
                self._loop.remove_writer(sock)
                if self._is_closed:
                    sock.close()
                else:
                    reset(sock)

    def close(self) -> None:
        self._is_closed = True
        self._end.set()

    @property
    def is_busy(self) -> bool:
        """True if a request may be in progress. Otherwise the connection is safe to close."""
        awaits_answer = self._stalled > 0 or self._spoke_last is self._client
        return awaits_answer or time.monotonic() - self._spoke_at < PAUSE_S

    def _pass_on(self, source: socket.socket, target: socket.socket) -> None:
        try:
            if not (data := source.recv(_CHUNK_BYTES, socket.MSG_PEEK)):
                self._finish(source, target)
                return
            self._spoke_last, self._spoke_at = source, time.monotonic()
            source.recv(target.send(data))
        except BlockingIOError:
            self._stalled += 1
            self._loop.remove_reader(source)
            self._loop.add_writer(target, self._resume, source, target)
        except OSError:
            self._end.set()

    def _resume(self, source: socket.socket, target: socket.socket) -> None:
        self._stalled -= 1
        self._loop.remove_writer(target)
        self._loop.add_reader(source, self._pass_on, source, target)

    def _finish(self, source: socket.socket, target: socket.socket) -> None:
        self._loop.remove_reader(source)
        target.shutdown(socket.SHUT_WR)
        self._finished += 1
        if self._finished == 2:
            self.close()


def _set_options(sock: socket.socket) -> None:
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


async def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a connected TCP socket. Raise OSError on failure or timeout."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return await connect_socket(socket.socket(family, socket.SOCK_STREAM), host, port, timeout_s)


async def connect_socket(
    sock: socket.socket, host: str, port: int, timeout_s: float
) -> socket.socket:
    """Connect a TCP socket and return it. On failure or timeout, close it and raise OSError."""
    try:
        sock.setblocking(False)
        async with asyncio.timeout(timeout_s):
            await asyncio.get_running_loop().sock_connect(sock, (host, port))
    except BaseException:
        sock.close()
        raise
    return sock


def reset(sock: socket.socket) -> None:
    """Close a socket with a TCP reset, so the peer sees an error instead of an empty reply."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    except OSError:
        pass
    sock.close()
