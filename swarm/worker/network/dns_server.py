"""The node's DNS server, which resolves service names over UDP and TCP.

Other names are forwarded to the container's configured DNS servers, or else to the node's.
Containers in a stack send their queries to a virtual address that `redirect.py` redirects here.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import dns.asyncquery
import dns.exception
import dns.flags
import dns.inet
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from swarm.worker.network.names import NameTable

# The TTL is short because tasks are replaced often, although a service's address is stable.
TTL_S = 5
UPSTREAM_TIMEOUT_S = 2.0
# Each forwarded query holds a socket, so this limit keeps a container from exhausting the agent's
# file descriptors. Excess queries are dropped, and clients retry them.
QUESTIONS_MAX = 256
_TCP_IDLE_S = 10.0
# A free TCP port may be in use for UDP, so the server tries several ports.
_PORTS_TRIED = 5
_LENGTH = struct.Struct("!H")
_TCP_BYTES_MAX = 65535


def read_upstreams(resolv_conf: Path = Path("/etc/resolv.conf")) -> list[str]:
    """Return the name servers listed in the node's resolv.conf."""
    try:
        lines = resolv_conf.read_text(errors="replace").splitlines()
    except OSError:
        return []
    pairs = (line.split()[:2] for line in lines)
    named = [pair[1] for pair in pairs if len(pair) == 2 and pair[0] == "nameserver"]
    return [server for server in named if dns.inet.is_address(server)]


class DnsServer(asyncio.DatagramProtocol):
    """A DNS server that listens on a free port for redirected queries.

    `servers` is called for every forwarded query, because the node's name servers can change after
    boot or when it moves to another network.
    """

    def __init__(
        self, table: NameTable, servers: Callable[[], Sequence[str]] = read_upstreams
    ) -> None:
        self._table = table
        self._servers = servers
        self._transport: asyncio.DatagramTransport | None = None
        self._tcp: asyncio.Server | None = None
        self._answering: set[asyncio.Task[None]] = set()
        self._conversations = 0
        self.port = 0
        # Maps a container's address to its own DNS servers. We must forward its queries to them,
        # because its resolver won't try another server after we answer that a name doesn't exist.
        self.servers_of: dict[str, Sequence[str]] = {}

    async def start(self, host: str) -> None:
        """Listen on the same free port for TCP and UDP, or raise OSError."""
        loop = asyncio.get_running_loop()
        for left in reversed(range(_PORTS_TRIED)):
            self._tcp = await asyncio.start_server(self._serve_tcp, host, 0, family=socket.AF_INET)
            self.port = self._tcp.sockets[0].getsockname()[1]
            try:
                await loop.create_datagram_endpoint(lambda: self, local_addr=(host, self.port))
                return
            except OSError:
                self._tcp.close()
                if not left:
                    raise

    async def close(self) -> None:
        if self._transport is not None:
            self._transport.close()
        if self._tcp is not None:
            self._tcp.close()
        for task in list(self._answering):
            task.cancel()
        await asyncio.gather(*self._answering, return_exceptions=True)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # asyncio passes a datagram transport here but types it as BaseTransport.
        self._transport = cast("asyncio.DatagramTransport", transport)

    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        if len(self._answering) >= QUESTIONS_MAX:
            return
        task = asyncio.create_task(self._answer_datagram(data, addr))
        self._answering.add(task)
        task.add_done_callback(self._answering.discard)

    async def _answer_datagram(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        answer = await self.answer(data, addr[0])
        if answer is None or self._transport is None:
            return
        with suppress(OSError):
            self._transport.sendto(_encode_answer(answer, answer.request_payload or 512), addr)

    async def _serve_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The peer name is None if the client has already disconnected.
        asker, *_ = writer.get_extra_info("peername") or ("",)
        self._conversations += 1
        try:
            async with asyncio.timeout(_TCP_IDLE_S):
                while self._conversations <= QUESTIONS_MAX:
                    (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
                    answer = await self.answer(await reader.readexactly(length), asker)
                    if answer is None:
                        return
                    wire = _encode_answer(answer, _TCP_BYTES_MAX)
                    writer.write(_LENGTH.pack(len(wire)) + wire)
                    await writer.drain()
        except (OSError, TimeoutError, asyncio.IncompleteReadError):
            pass
        finally:
            self._conversations -= 1
            writer.close()

    async def answer(self, wire: bytes, asker: str = "") -> dns.message.Message | None:
        """Return the response to a DNS query, or None if the message isn't a valid query."""
        try:
            query = dns.message.from_wire(wire)
        except dns.exception.DNSException:
            return None
        if query.flags & dns.flags.QR or len(query.question) != 1:
            return None
        question = query.question[0]
        name = question.name.to_text(omit_final_dot=True)
        addresses = self._table.resolve(name)
        if addresses is None and not self._table.is_ours(name):
            return await self._ask_upstreams(query, self.servers_of.get(asker) or self._servers())
        answer = dns.message.make_response(query, recursion_available=True)
        answer.flags |= dns.flags.AA
        if addresses is None:
            answer.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == dns.rdatatype.A and addresses:
            answer.answer.append(dns.rrset.from_text(question.name, TTL_S, "IN", "A", *addresses))
        return answer

    async def _ask_upstreams(
        self, query: dns.message.Message, servers: Sequence[str]
    ) -> dns.message.Message:
        for server in servers:
            try:
                answer, _ = await dns.asyncquery.udp_with_fallback(
                    query, server, timeout=UPSTREAM_TIMEOUT_S
                )
            except (OSError, EOFError, dns.exception.DNSException):
                continue
            answer.request_payload = query.payload
            return answer
        failed = dns.message.make_response(query, recursion_available=True)
        # A node without upstream servers reports external names as nonexistent.
        failed.set_rcode(dns.rcode.SERVFAIL if servers else dns.rcode.NXDOMAIN)
        return failed


def _encode_answer(answer: dns.message.Message, bytes_max: int) -> bytes:
    """Encode a response, truncating it and setting the TC flag if it is too long.

    Most clients then retry over TCP. Older Alpine images use the partial answer, so some records
    are kept.
    """
    while True:
        try:
            return answer.to_wire(max_size=bytes_max)
        except dns.exception.TooBig:
            if answer.authority or answer.additional:
                answer.authority.clear()
                answer.additional.clear()
                continue
        answer.flags |= dns.flags.TC
        if not answer.answer:
            return answer.to_wire(max_size=_TCP_BYTES_MAX)
        last = answer.answer.pop()
        rows: list[Any] = list(last)
        if half := rows[: len(rows) // 2]:
            answer.answer.append(dns.rrset.from_rdata_list(last.name, last.ttl, half))
