"""Limits the connections that strangers hold, without letting them lock anybody out."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from contextlib import suppress
from ipaddress import IPv6Network


class ConnectionLimit:
    """Keeps at most `count_max` connections open, each of which is served by a task.

    At the limit, a new connection evicts the oldest one of the address that holds the most. If new
    connections were refused instead, idle ones could lock out every other client.
    """

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        # The oldest connection comes first.
        self._address_by_task: dict[asyncio.Task[None], str] = {}

    def add(self, connection: socket.socket, serving: asyncio.Task[None]) -> None:
        """Count a connection until its task ends. An evicted connection's task is cancelled."""
        held = self._address_by_task
        if len(held) >= self._count_max:
            [(greediest, _)] = Counter(held.values()).most_common(1)
            oldest = next(task for task, address in held.items() if address == greediest)
            del held[oldest]
            oldest.cancel()
        held[serving] = _address_of(connection)
        serving.add_done_callback(lambda _: held.pop(serving, None))


def _address_of(connection: socket.socket) -> str:
    """Return the client's IP address, or "" for a unix socket or a client that has gone.

    One machine usually has a whole /64 of IPv6, so these addresses count as one.
    """
    with suppress(OSError):
        if connection.family != socket.AF_UNIX:
            host = str(connection.getpeername()[0])
            return host if "." in host else str(IPv6Network((host, 64), strict=False))
    return ""
