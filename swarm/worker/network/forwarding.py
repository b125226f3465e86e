"""Forward a client's connection to the first reachable task of a service.

This is used for both published ports (proxy.py) and service names (stack_names.py).
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Protocol, TypeVar

from swarm.daemon.sockets.relay import connect, reset
from swarm.worker.network.task_ports import READY, TaskPorts

CONNECT_TIMEOUT_S = 1.0
WAIT_FOR_TASK_S = 2.0
RETRY_S = 0.1
# Limits the total time spent connecting. On a partitioned node, a client would otherwise wait for
# every task to time out in turn.
GIVE_UP_S = 10.0


class Candidate(Protocol):
    @property
    def task_id(self) -> str: ...


class Table(Protocol):
    """A routing table that temporarily remembers which tasks were unreachable."""

    def failed(self, candidate: Any, now: float, /) -> None: ...

    def worked(self, candidate: Any, /) -> None: ...


Some = TypeVar("Some", bound=Candidate)


async def forward(
    client: socket.socket,
    ports: TaskPorts,
    table: Table,
    candidates: Callable[[float], Iterator[Some]],
    connect_to: Callable[[Some], Awaitable[socket.socket]],
) -> None:
    """Relay a client's connection to a task, or reset it if no task is reachable."""
    try:
        found = await _connect_first(table, candidates, connect_to)
        if found is None:
            reset(client)
            return
        candidate, sock = found
        await ports.relay_for(candidate.task_id).join(client, sock)
    except OSError:
        reset(client)
    except asyncio.CancelledError:
        reset(client)
        raise


async def _connect_first(
    table: Table,
    candidates: Callable[[float], Iterator[Some]],
    connect_to: Callable[[Some], Awaitable[socket.socket]],
) -> tuple[Some, socket.socket] | None:
    """Connect to the first reachable task, retrying briefly in case one is being replaced."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while True:
        for candidate in candidates(loop.time()):
            try:
                sock = await connect_to(candidate)
            except OSError:
                table.failed(candidate, loop.time())
                if loop.time() >= began + GIVE_UP_S:
                    return None
                continue
            table.worked(candidate)
            return candidate, sock
        if loop.time() >= began + WAIT_FOR_TASK_S:
            return None
        await asyncio.sleep(RETRY_S)


async def connect_to_node(host: str, port: int, greeting: bytes = b"") -> socket.socket:
    """Connect to a task on another node through that node's listener (see task_ports.py)."""
    sock = await connect(host, port, CONNECT_TIMEOUT_S)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            if greeting:
                await loop.sock_sendall(sock, greeting)
            answer = await loop.sock_recv(sock, len(READY))
    except BaseException:
        sock.close()
        raise
    if answer != READY:
        sock.close()
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the task can't be reached")
    return sock
