"""A DNS server that resolves service and task names over UDP and TCP.

The querying task is identified by its source address. Queries for external names are forwarded to
the task's custom DNS servers, or to the host's DNS servers by default.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack, suppress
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

from swarm.worker.core.network.facts import DNS_ADDRESS
from swarm.worker.core.network.names import REVERSE_DOMAIN, NameTable

# Keep the DNS TTL short, because task addresses change whenever tasks are replaced.
TTL_S = 5
UPSTREAM_TIMEOUT_S = 2.0
# Limit concurrent DNS queries, in total and per task, because each forwarded query uses a file
# descriptor. Excess queries are dropped, and clients retry them.
QUESTIONS_MAX = 2048
QUESTIONS_PER_TASK_MAX = 256
_TCP_IDLE_S = 10.0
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
    """A DNS server for the tasks of this node.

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
        self._open_questions_by_sender: Counter[str] = Counter()

    async def start(
        self,
        create_socket: Callable[[socket.SocketKind], socket.socket],
        address: tuple[str, int] = (DNS_ADDRESS, 53),
    ) -> None:
        """Listen for TCP and UDP on sockets from `create_socket`, or raise OSError."""
        with ExitStack() as undo:
            tcp = undo.enter_context(create_socket(socket.SOCK_STREAM))
            udp = undo.enter_context(create_socket(socket.SOCK_DGRAM))
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            tcp.bind(address)
            udp.bind(address)
            undo.pop_all()
        self._tcp = await asyncio.start_server(self._accept_client, sock=tcp)
        await asyncio.get_running_loop().create_datagram_endpoint(lambda: self, sock=udp)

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
        if self._has_room(addr[0]):
            self._spawn_answer(addr[0], self._answer_datagram(data, addr))

    def _accept_client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The peer name is None if the client has already disconnected.
        sender, *_ = writer.get_extra_info("peername") or ("",)
        if self._has_room(sender):
            self._spawn_answer(sender, self._serve_tcp(sender, reader, writer))
        else:
            writer.close()

    def _has_room(self, sender: str) -> bool:
        return (
            len(self._answering) < QUESTIONS_MAX
            and self._open_questions_by_sender[sender] < QUESTIONS_PER_TASK_MAX
        )

    def _spawn_answer(self, sender: str, work: Coroutine[Any, Any, None]) -> None:
        def on_done(task: asyncio.Task[None]) -> None:
            self._answering.discard(task)
            self._open_questions_by_sender -= Counter([sender])

        task = asyncio.create_task(work)
        self._answering.add(task)
        self._open_questions_by_sender[sender] += 1
        task.add_done_callback(on_done)

    async def _answer_datagram(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        answer = await self.answer(data, addr[0])
        if answer is None or self._transport is None:
            return
        with suppress(OSError):
            self._transport.sendto(_encode_answer(answer, answer.request_payload or 512), addr)

    async def _serve_tcp(
        self, sender: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            async with asyncio.timeout(_TCP_IDLE_S):
                while True:
                    (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
                    answer = await self.answer(await reader.readexactly(length), sender)
                    if answer is None:
                        return
                    wire = _encode_answer(answer, _TCP_BYTES_MAX)
                    writer.write(_LENGTH.pack(len(wire)) + wire)
                    await writer.drain()
        except (OSError, TimeoutError, asyncio.IncompleteReadError):
            pass
        finally:
            writer.close()

    async def answer(self, wire: bytes, sender: str) -> dns.message.Message | None:
        """Return the response to a DNS query from `sender`, or None if the query is malformed."""
        try:
            query = dns.message.from_wire(wire)
        except dns.exception.DNSException:
            return None
        if query.flags & dns.flags.QR or len(query.question) != 1:
            return None
        asker = self._table.find_asker(sender)
        if asker is None:
            return _build_response(query, dns.rcode.REFUSED)
        question = query.question[0]
        name = question.name.to_text(omit_final_dot=True).lower()
        values = self._table.resolve_name(asker, name)
        if values is None and self._table.may_ask_outside(asker):
            return await self._ask_upstreams(query, asker.nameservers or self._servers())
        answer = _build_response(query, dns.rcode.NXDOMAIN if values is None else dns.rcode.NOERROR)
        answer.flags |= dns.flags.AA
        kind = dns.rdatatype.PTR if name.endswith(REVERSE_DOMAIN) else dns.rdatatype.A
        if values and question.rdtype == kind:
            # Omit the record if the task's name is too long or otherwise invalid in DNS.
            with suppress(dns.exception.DNSException):
                texts = values if kind == dns.rdatatype.A else [f"{value}." for value in values]
                answer.answer.append(dns.rrset.from_text(question.name, TTL_S, "IN", kind, *texts))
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
        # A name without dots probably refers to a service that doesn't exist. Return NXDOMAIN so
        # that the client doesn't retry.
        may_exist = servers and "." in query.question[0].name.to_text(omit_final_dot=True)
        return _build_response(query, dns.rcode.SERVFAIL if may_exist else dns.rcode.NXDOMAIN)


def _build_response(query: dns.message.Message, code: dns.rcode.Rcode) -> dns.message.Message:
    response = dns.message.make_response(query, recursion_available=True)
    response.set_rcode(code)
    return response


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
