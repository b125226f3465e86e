"""Forward DNS queries for external names to other name servers, one after another.

As in Docker, a task's own servers are asked from the task's network namespace. The node's servers
are asked from the machine's.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import dns.flags
import dns.message
from dns import rcode
from dns.message import Message

from swarm.host.background import Background
from swarm.worker.core.network.names import Asker
from swarm.worker.network import dns_messages
from swarm.worker.network.dns_messages import TCP_BYTES_MAX, receive_message, send_message

UPSTREAM_PORT = 53
UPSTREAM_TIMEOUT_S = 2.0
# A silent server is forgotten after this long without a query that would have gone to it.
_SILENT_MEMORY_S = 60.0
# After these codes, the C library's resolver also asks the next server.
_FAILURES = (rcode.SERVFAIL, rcode.NOTIMP, rcode.REFUSED)

# This returns a socket in a task's network namespace, given the task ID, a family and a type.
CreateTaskSocket = Callable[[str, int, int], socket.socket]


def read_upstreams(resolv_conf: Path = Path("/etc/resolv.conf")) -> list[str]:
    """Return the name servers listed in the node's resolv.conf."""
    try:
        lines = resolv_conf.read_text(errors="replace").splitlines()
    except OSError:
        return []
    servers: list[str] = []
    for words in map(str.split, lines):
        if words[:1] == ["nameserver"]:
            with suppress(ValueError, IndexError):
                servers.append(str(ipaddress.ip_address(words[1])))
    return servers


class _Server(NamedTuple):
    address: str
    task_id: str = ""  # This is empty for a server of the node.


class Upstreams:
    """Asks name servers in their order, except that silent ones come last.

    `read_node_servers` is called for every query, because the node's name servers can change after
    boot or when it moves to another network.
    """

    def __init__(
        self,
        create_task_socket: CreateTaskSocket,
        read_node_servers: Callable[[], Sequence[str]] = read_upstreams,
    ) -> None:
        self._create_task_socket = create_task_socket
        self._read_node_servers = read_node_servers
        self._wanted_at_by_silent_server: dict[_Server, float] = {}
        self._probes = Background()

    async def forward_query(self, asker: Asker, query: Message) -> bytes:
        """Return the first answer that is no failure, or an error if there is none."""
        servers = self._list_servers(asker)
        for server in servers:
            try:
                answer, head = await self._ask_server(query, server, socket.SOCK_DGRAM)
                if head.flags & dns.flags.TC:
                    answer, head = await self._ask_server(query, server, socket.SOCK_STREAM)
            except TimeoutError:
                self._mark_silent(server)
            except OSError:
                pass
            else:
                if head.rcode() not in _FAILURES:
                    return answer
        # A name without dots probably refers to a service that doesn't exist. Return NXDOMAIN so
        # that the client doesn't retry.
        may_exist = servers and "." in dns_messages.name_of(query)
        return dns_messages.build_answer(query, rcode.SERVFAIL if may_exist else rcode.NXDOMAIN)

    async def close(self) -> None:
        await self._probes.cancel()

    def _list_servers(self, asker: Asker) -> list[_Server]:
        servers = [_Server(address, asker.task_id) for address in asker.nameservers]
        servers = servers or [*map(_Server, self._read_node_servers())]
        silent = self._wanted_at_by_silent_server
        silent |= {server: time.monotonic() for server in servers if server in silent}
        return sorted(servers, key=lambda server: server in silent)

    def _mark_silent(self, server: _Server) -> None:
        if server not in self._wanted_at_by_silent_server:
            self._wanted_at_by_silent_server[server] = time.monotonic()
            self._probes.spawn(self._probe_until_answer(server))

    async def _probe_until_answer(self, server: _Server) -> None:
        """Give a silent server its place back as soon as it answers anything.

        The server may only have been slow for one name, and the next one may lack private names.
        """
        silent = self._wanted_at_by_silent_server
        with suppress(OSError):  # An immediate error costs the queries no time.
            while time.monotonic() - silent[server] < _SILENT_MEMORY_S:
                with suppress(TimeoutError):
                    await self._ask_server(dns.message.make_query(".", "NS"), server)
                    break
        del silent[server]

    async def _ask_server(
        self, query: Message, server: _Server, kind: int = socket.SOCK_DGRAM
    ) -> tuple[bytes, Message]:
        """Return a server's answer and its parsed head. Raise OSError if none comes in time."""
        loop, wire = asyncio.get_running_loop(), query.wire or query.to_wire()
        family, *_, address = socket.getaddrinfo(
            server.address.encode(), UPSTREAM_PORT, type=kind, flags=socket.AI_NUMERICHOST
        )[0]
        with self._create_socket(server, family, kind) as upstream:
            upstream.setblocking(False)
            with suppress(BlockingIOError):  # Sending waits until TCP has connected.
                upstream.connect(address)
            async with asyncio.timeout(UPSTREAM_TIMEOUT_S):
                if kind == socket.SOCK_STREAM:
                    await send_message(upstream, wire)
                    answer = await receive_message(upstream, TCP_BYTES_MAX)
                else:
                    upstream.send(wire)
                    answer = await loop.sock_recv(upstream, TCP_BYTES_MAX)
        if (head := dns_messages.parse_answer_head(query, answer)) is None:
            raise ConnectionError("the server didn't answer the query")
        return answer, head

    def _create_socket(self, server: _Server, family: int, kind: int) -> socket.socket:
        if server.task_id:
            return self._create_task_socket(server.task_id, family, kind)
        return socket.socket(family, kind)
