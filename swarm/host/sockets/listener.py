"""A listening socket that doesn't drop queued connections when it closes."""

from __future__ import annotations

import asyncio
import errno
import resource
import select
import socket
from collections.abc import Callable
from contextlib import suppress

ACCEPTS_PER_TURN = 64
BACKLOG = 1024
# Accepting pauses for this long when the process runs out of file descriptors or memory.
PAUSE_S = 0.1
_OPEN_FILES = 65536
_RECEIVE_BUFFER_BYTES = 4 << 20  # The buffer holds a few thousand small datagrams.
_SO_RCVBUFFORCE = 33
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


def allow_many_connections() -> None:
    """Increase the process's limit on open files.

    Connections could exhaust the usual limit of 1,024, leaving a manager unable to open its Raft
    log files.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, _OPEN_FILES)
    with suppress(ValueError):  # macOS may refuse a value that is below the hard limit.
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))


def enlarge_receive_buffer(sock: socket.socket) -> None:
    """Let a datagram socket survive a burst of messages."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER_BYTES)
    except PermissionError:  # In a user namespace, the buffer is capped at net.core.rmem_max.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)


def is_closed(sock: socket.socket, within_s: float = 0.0) -> bool:
    """Return True if the connection is closed in both directions."""
    waiting = select.poll()
    waiting.register(sock, 0)  # poll always reports POLLHUP, POLLERR and POLLNVAL
    return bool(waiting.poll(within_s * 1000))


def choose_family(host: str, *, dual_stack: bool) -> tuple[socket.AddressFamily, str]:
    """Return the address family and the address for a socket that listens on `host`.

    With `dual_stack`, a wildcard address means all IPv4 and IPv6 addresses, as it does in gRPC.
    """
    if dual_stack and host in ("0.0.0.0", "::") and socket.has_dualstack_ipv6():  # noqa: S104
        host = "::"
    return socket.AF_INET6 if ":" in host else socket.AF_INET, host


def bind(host: str, port: int, *, dual_stack: bool = False) -> socket.socket:
    """Return a non-blocking TCP listening socket. Raise OSError if the port is in use."""
    family, host = choose_family(host, dual_stack=dual_stack)
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if dual_stack and family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.setblocking(False)
        sock.bind((host, port))
        sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


class Listener:
    """Accepts TCP or unix connections and passes each non-blocking socket to `accepted`."""

    def __init__(self, sock: socket.socket, accepted: Callable[[socket.socket], None]) -> None:
        self._sock = sock
        self._accepted = accepted
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self._start_accepting()

    @property
    def port(self) -> int:
        return int(self._sock.getsockname()[1])

    def close(self) -> None:
        """Close the socket, first accepting queued connections so the kernel doesn't reset them."""
        self._loop.remove_reader(self._sock)
        while self._accept_one():
            pass
        if self._pause is not None:
            self._pause.cancel()
        self._sock.close()

    def _start_accepting(self) -> None:
        self._pause = None
        self._loop.add_reader(self._sock, self._on_readable)

    def _on_readable(self) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            if not self._accept_one():
                return

    def _accept_one(self) -> bool:
        try:
            sock, _ = self._sock.accept()
        except (BlockingIOError, InterruptedError):
            return False
        except ConnectionAbortedError:
            return True
        except OSError as error:
            if error.errno in _EXHAUSTED:
                self._loop.remove_reader(self._sock)
                self._pause = self._loop.call_later(PAUSE_S, self._start_accepting)
            return False
        sock.setblocking(False)
        self._accepted(sock)
        return True
