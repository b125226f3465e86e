"""A DNS server that resolves service and task names over UDP and TCP.

The querying task is identified by its source address. Queries for external names are forwarded to
the task's custom DNS servers, or to the host's DNS servers by default.
"""

from __future__ import annotations

import asyncio
import functools
import ipaddress
import socket
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from swarm.daemon.background import Background
from swarm.daemon.sockets.listener import Listener
from swarm.model import limits
from swarm.model.rate_limit import TokenBucket
from swarm.worker.core.network.names import REVERSE_DOMAIN, NameTable
from swarm.worker.network import dns_wire
from swarm.worker.network.dns_wire import Query

UPSTREAM_PORT = 53
UPSTREAM_TIMEOUT_S = 2.0
_DATAGRAMS_PER_TURN = 256
_LENGTH_BYTES = 2  # Over TCP, each message follows its length.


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


class DnsServer:
    """A DNS server for the tasks of this node. It serves two bound, non-blocking sockets.

    `read_table` is called after queries have arrived, so that it can apply pending changes first.
    `servers` is called for every forwarded query, because the node's name servers can change after
    boot or when it moves to another network.
    """

    def __init__(
        self,
        udp: socket.socket,
        tcp: socket.socket,
        read_table: Callable[[], NameTable],
        servers: Callable[[], Sequence[str]] = read_upstreams,
    ) -> None:
        self._udp = udp
        self._read_table = read_table
        self._servers = servers
        self._answering = Background()
        self._open_by_sender: Counter[str] = Counter()
        self._tcp_bucket_of = functools.lru_cache(limits.TASKS_PER_NODE_MAX)(_create_bucket)
        self._listener = Listener(tcp, self._accept_client)
        asyncio.get_running_loop().add_reader(udp, self._read_datagrams)

    async def close(self, timeout_s: float = 0) -> None:
        """Stop listening, and wait up to `timeout_s` for the answers that are in progress."""
        self._listener.close()
        self._read_datagrams()
        asyncio.get_running_loop().remove_reader(self._udp)
        with suppress(TimeoutError):
            await asyncio.wait_for(self._answering.wait(), timeout_s)
        await self._answering.cancel()
        self._udp.close()

    def _read_datagrams(self) -> None:
        datagrams: list[tuple[bytes, tuple[str, int]]] = []
        with suppress(OSError):  # BlockingIOError means that there are no more queries.
            while len(datagrams) < _DATAGRAMS_PER_TURN:
                datagrams.append(self._udp.recvfrom(limits.DNS_QUERY_BYTES_MAX + 1))
        table = self._read_table()
        for wire, client in datagrams:
            if (query := dns_wire.parse_query(wire)) is None:
                continue
            if answer := answer_locally(table, query, client[0], query.udp_bytes_max):
                self._send_datagram(answer, client)
            elif self._has_room(client[0]):
                self._spawn(client[0], self._forward_datagram(table, query, client))

    def _send_datagram(self, answer: bytes, client: tuple[str, int]) -> None:
        with suppress(OSError):
            self._udp.sendto(answer, client)

    async def _forward_datagram(
        self, table: NameTable, query: Query, client: tuple[str, int]
    ) -> None:
        answer = await self._ask_upstreams(table, query, client[0])
        self._send_datagram(dns_wire.shorten_answer(query, answer, query.udp_bytes_max), client)

    def _accept_client(self, client: socket.socket) -> None:
        with suppress(OSError):  # The client may have disconnected already.
            sender, _ = client.getpeername()
            if self._has_room(sender):
                self._spawn(sender, self._serve_tcp(sender, client))
                return
        client.close()

    def _has_room(self, sender: str) -> bool:
        return (
            self._open_by_sender[sender] < limits.OPEN_DNS_QUERIES_PER_TASK_MAX
            and self._open_by_sender.total() < limits.OPEN_DNS_QUERIES_MAX
        )

    def _spawn(self, sender: str, work: Coroutine[Any, Any, None]) -> None:
        def on_done(_: object) -> None:
            self._open_by_sender[sender] -= 1
            if not self._open_by_sender[sender]:
                del self._open_by_sender[sender]

        self._open_by_sender[sender] += 1
        self._answering.spawn(work).add_done_callback(on_done)

    async def _serve_tcp(self, sender: str, client: socket.socket) -> None:
        with closing(client), suppress(OSError):  # TimeoutError is an OSError.
            async with asyncio.timeout(limits.DNS_CONNECTION_S_MAX):
                while query := dns_wire.parse_query(
                    await _receive_message(client, limits.DNS_QUERY_BYTES_MAX)
                ):
                    # The router counts packets, but one TCP packet can hold thousands of queries.
                    await self._wait_for_turn(sender, 1)
                    table = self._read_table()
                    answer = answer_locally(table, query, sender, dns_wire.TCP_BYTES_MAX)
                    answer = answer or await self._ask_upstreams(table, query, sender)
                    await _send_message(client, answer)
                    await self._wait_for_turn(sender, len(answer) // limits.DNS_QUERY_BYTES_MAX)

    async def _wait_for_turn(self, sender: str, tokens: int) -> None:
        bucket = self._tcp_bucket_of(sender)
        await asyncio.sleep(0)
        while not bucket.try_acquire(time.monotonic(), tokens):
            # Sleep until there is a token for each of the sender's connections, which all wait.
            wanted = tokens + self._open_by_sender[sender]
            await asyncio.sleep(bucket.wait_s(time.monotonic(), wanted))

    async def _ask_upstreams(self, table: NameTable, query: Query, sender: str) -> bytes:
        asker = table.find_asker(sender)
        servers = (asker.nameservers or self._servers()) if asker else ()
        for server in servers:
            with suppress(OSError):
                answer = await _ask_server(query, server, socket.SOCK_DGRAM)
                if dns_wire.is_truncated(answer):
                    answer = await _ask_server(query, server, socket.SOCK_STREAM)
                return answer
        # A name without dots probably refers to a service that doesn't exist. Return NXDOMAIN so
        # that the client doesn't retry.
        may_exist = servers and "." in query.name
        return dns_wire.build_answer(query, dns_wire.SERVFAIL if may_exist else dns_wire.NXDOMAIN)


def answer_locally(table: NameTable, query: Query, sender: str, bytes_max: int) -> bytes | None:
    """Return the answer to a query from the address `sender`, or None if it must be forwarded."""
    asker = table.find_asker(sender)
    if asker is None:
        return dns_wire.build_answer(query, dns_wire.REFUSED)
    values = table.resolve_name(asker, query.name)
    if values is None:
        may_exist = table.may_ask_outside(asker)
        return None if may_exist else dns_wire.build_answer(query, dns_wire.NXDOMAIN)
    kind = dns_wire.TYPE_PTR if query.name.endswith(REVERSE_DOMAIN) else dns_wire.TYPE_A
    values = values if query.type == kind else ()
    return dns_wire.build_answer(query, dns_wire.NOERROR, values, bytes_max)


def _create_bucket(_sender: str) -> TokenBucket:
    return TokenBucket(limits.ROUTER_PACKETS_PER_TASK)


async def _ask_server(query: Query, server: str, kind: socket.SocketKind) -> bytes:
    """Return another server's answer. Raise OSError if it sends none in time, or something else."""
    loop = asyncio.get_running_loop()
    family, *_, address = socket.getaddrinfo(
        server.encode(), UPSTREAM_PORT, type=kind, flags=socket.AI_NUMERICHOST
    )[0]
    with socket.socket(family, kind | socket.SOCK_NONBLOCK) as upstream:
        with suppress(BlockingIOError):  # Sending waits until TCP has connected.
            upstream.connect(address)
        async with asyncio.timeout(UPSTREAM_TIMEOUT_S):
            if kind == socket.SOCK_STREAM:
                await _send_message(upstream, query.wire)
                answer = await _receive_message(upstream, dns_wire.TCP_BYTES_MAX)
            else:
                upstream.send(query.wire)
                answer = await loop.sock_recv(upstream, dns_wire.TCP_BYTES_MAX)
    if not dns_wire.is_answer_to(query, answer):
        raise ConnectionError("the server didn't answer the query")
    return answer


async def _send_message(stream: socket.socket, wire: bytes) -> None:
    await asyncio.get_running_loop().sock_sendall(stream, len(wire).to_bytes(_LENGTH_BYTES) + wire)


async def _receive_message(stream: socket.socket, bytes_max: int) -> bytes:
    length = int.from_bytes(await _receive_exactly(stream, _LENGTH_BYTES))
    if length > bytes_max:
        raise ConnectionError("the message is too large")
    return await _receive_exactly(stream, length)


async def _receive_exactly(stream: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (more := await asyncio.get_running_loop().sock_recv(stream, size - len(data))):
            raise ConnectionError("the connection was closed")
        data += more
    return bytes(data)
