"""The entry point of the DNS server's process, which outlives the agent (docs/design/networks.md).

Usage: `python -m swarm.worker.network.dns_main PREFIX UDP TCP MARKER`. PREFIX starts the path of
each task's network namespace, and the other arguments are file descriptors. The agent sends changes
of the names on stdin, a unix socket. The server ends on SIGTERM, or when MARKER is deleted.
"""

from __future__ import annotations

import asyncio
import importlib
import os
import pickle
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

import dns.rdata

from swarm.host.priority import prefer_this_process, prefer_this_session
from swarm.host.signals import handle_signal
from swarm.worker.core.network.names import NameTable
from swarm.worker.network.dns_server import DnsServer, SenderBudgets
from swarm.worker.network.dns_upstreams import UPSTREAM_TIMEOUT_S, Upstreams
from swarm.worker.network.task_sockets import TaskSockets
from swarm.worker.runtime import jail

_LENGTH_BYTES = 4
_CHUNK_BYTES = 1 << 16
_DELETION_POLL_S = 1.0


class _Feed:
    """Keeps a table up to date with the agent's messages. The first one holds all names."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._table = NameTable()
        self._unread = bytearray()
        self._is_complete = False
        while not self._is_complete:
            if not self._receive_changes():
                sys.exit("The agent ended before it had sent all names.")
        channel.setblocking(False)
        asyncio.get_running_loop().add_reader(channel, self.read_table)

    def read_table(self) -> NameTable:
        """Return the table, after applying everything that the agent has written so far."""
        with suppress(BlockingIOError):
            while self._receive_changes():
                pass
            asyncio.get_running_loop().remove_reader(self._channel)
        return self._table

    def _receive_changes(self) -> bool:
        """Read once from the agent, and return False if it has ended."""
        try:
            data = self._channel.recv(_CHUNK_BYTES)
        except ConnectionError:
            return False
        unread = self._unread
        unread += data
        while len(unread) >= (end := _LENGTH_BYTES + int.from_bytes(unread[:_LENGTH_BYTES])):
            message = unread[_LENGTH_BYTES:end]
            del unread[:end]
            changes: Sequence[Callable[[NameTable], None]] = pickle.loads(message)  # noqa: S301
            for change in changes:
                change(self._table)
            self._is_complete = True
        return bool(data)


def main(namespace_prefix: str, *descriptors: str) -> None:
    prefer_this_session()
    prefer_this_process()
    task_sockets = TaskSockets(namespace_prefix)
    # The user `nobody` may not be able to read the modules that are loaded on demand.
    dns.rdata.load_all_types()
    importlib.import_module("array")  # `socket.recv_fds` needs it.
    jail.become_nobody()
    asyncio.run(_serve(task_sockets, *map(int, descriptors)))


async def _serve(task_sockets: TaskSockets, marker: int, *descriptors: int) -> None:
    stop = asyncio.Event()
    feed = _Feed(socket.socket(fileno=sys.stdin.fileno()))
    handle_signal(signal.SIGTERM, stop.set)
    udp, tcp, detoured_udp, detoured_tcp = map(_adopt_socket, descriptors)
    budgets = SenderBudgets()
    server = DnsServer(udp, tcp, feed.read_table, Upstreams(task_sockets.create_socket), budgets)
    # A task that routes its queries through another task doesn't want the node to send them out.
    own_servers = Upstreams(task_sockets.create_socket, read_node_servers=list)
    detoured = DnsServer(detoured_udp, detoured_tcp, feed.read_table, own_servers, budgets)
    while os.fstat(marker).st_nlink and not stop.is_set():
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), _DELETION_POLL_S)
    await asyncio.gather(server.close(UPSTREAM_TIMEOUT_S), detoured.close(UPSTREAM_TIMEOUT_S))


def _adopt_socket(descriptor: int) -> socket.socket:
    adopted = socket.socket(fileno=descriptor)
    adopted.setblocking(False)
    return adopted


if __name__ == "__main__":
    main(*sys.argv[1:])
