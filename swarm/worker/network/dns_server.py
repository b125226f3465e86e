"""A DNS server that resolves service and task names over UDP and TCP.

The querying task is identified by its source address. Queries for external names are forwarded.
"""

from __future__ import annotations

import asyncio
import functools
import socket
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Generator
from contextlib import closing, contextmanager, suppress
from typing import Any

from dns import rcode, rdatatype
from dns.message import Message

from swarm.host.background import Background
from swarm.host.sockets.listener import Listener
from swarm.model import limits
from swarm.model.calls.rate_limit import TokenBucket
from swarm.worker.core.network.names import REVERSE_DOMAIN, NameTable
from swarm.worker.network import dns_messages
from swarm.worker.network.dns_messages import (
    TCP_BYTES_MAX,
    build_answer,
    receive_message,
    send_message,
    udp_bytes_max,
)
from swarm.worker.network.dns_upstreams import Upstreams

_DATAGRAMS_PER_TURN = 256
_CHARGE_S_MAX = 0.1  # A longer query means that the machine was paused.


class SenderBudgets:
    """Counts each sender's open queries and used time. Several servers can share one."""

    def __init__(self) -> None:
        self.open_by_sender: Counter[str] = Counter()
        self.allowance_of = functools.lru_cache(limits.TASKS_PER_NODE_MAX)(_create_bucket)


class DnsServer:
    """A DNS server for the tasks of this node. It serves two bound, non-blocking sockets.

    `read_table` is called after queries have arrived, so that it can apply pending changes first.
    """

    def __init__(
        self,
        udp: socket.socket,
        tcp: socket.socket,
        read_table: Callable[[], NameTable],
        upstreams: Upstreams,
        budgets: SenderBudgets | None = None,
    ) -> None:
        self._udp = udp
        self._read_table = read_table
        self._upstreams = upstreams
        self._answering = Background()
        budgets = budgets or SenderBudgets()
        self._open_by_sender = budgets.open_by_sender
        self._allowance_of = budgets.allowance_of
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
        await self._upstreams.close()
        self._udp.close()

    def _read_datagrams(self) -> None:
        datagrams: list[tuple[bytes, tuple[str, int]]] = []
        with suppress(OSError):  # BlockingIOError means that there are no more queries.
            while len(datagrams) < _DATAGRAMS_PER_TURN:
                datagrams.append(self._udp.recvfrom(limits.DNS_QUERY_BYTES_MAX + 1))
        table = self._read_table()
        for wire, client in datagrams:
            if not self._find_delay_s(client[0]):
                with self._charge_to(client[0]):
                    self._answer_datagram(table, wire, client)

    def _answer_datagram(self, table: NameTable, wire: bytes, client: tuple[str, int]) -> None:
        if (query := dns_messages.parse_query(wire)) is None:
            return
        if answer := answer_locally(table, query, client[0], udp_bytes_max(query)):
            self._send_datagram(answer, client)
        elif self._has_room(client[0]):
            self._spawn(client[0], self._forward_datagram(table, query, client))

    def _send_datagram(self, answer: bytes, client: tuple[str, int]) -> None:
        with suppress(OSError):
            self._udp.sendto(answer, client)

    async def _forward_datagram(
        self, table: NameTable, query: Message, client: tuple[str, int]
    ) -> None:
        answer = await self._ask_upstreams(table, query, client[0])
        await self._obey_rate_limit(client[0])
        with self._charge_to(client[0]):
            self._send_datagram(
                dns_messages.shorten_answer(query, answer, udp_bytes_max(query)), client
            )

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
                while True:
                    wire = await receive_message(client, limits.DNS_QUERY_BYTES_MAX)
                    await self._obey_rate_limit(sender)
                    table = self._read_table()
                    with self._charge_to(sender):
                        if (query := dns_messages.parse_query(wire)) is None:
                            return
                        answer = answer_locally(table, query, sender, TCP_BYTES_MAX)
                    answer = answer or await self._ask_upstreams(table, query, sender)
                    await send_message(client, answer)

    @contextmanager
    def _charge_to(self, sender: str) -> Generator[None]:
        """Count the block's duration towards the sender's limit. The block must not `await`.

        CPU time wouldn't do, because a sender can take the CPU from the server at the same time.
        """
        started = time.monotonic()
        yield
        self._allowance_of(sender).borrow(min(time.monotonic() - started, _CHARGE_S_MAX))

    def _find_delay_s(self, sender: str) -> float:
        """Return how long the sender has to wait because it has used too much of our time."""
        return self._allowance_of(sender).wait_s(time.monotonic(), 0)

    async def _obey_rate_limit(self, sender: str) -> None:
        await asyncio.sleep(0)
        while delay_s := self._find_delay_s(sender):  # noqa: ASYNC110 - only time ends the wait
            # All of the sender's open queries wait here, and shouldn't all wake up for each turn.
            await asyncio.sleep(delay_s * self._open_by_sender[sender])

    async def _ask_upstreams(self, table: NameTable, query: Message, sender: str) -> bytes:
        if asker := table.find_asker(sender):
            return await self._upstreams.forward_query(asker, query)
        return build_answer(query, rcode.REFUSED)


def answer_locally(table: NameTable, query: Message, sender: str, bytes_max: int) -> bytes | None:
    """Return the answer to a query from the address `sender`, or None if it must be forwarded."""
    asker = table.find_asker(sender)
    if asker is None:
        return build_answer(query, rcode.REFUSED)
    name = dns_messages.name_of(query)
    values = table.resolve_name(asker, name)
    if values is None:
        # The router's rules apply to queries for a task's own servers, as to all its packets.
        may_exist = asker.nameservers or table.may_ask_outside(asker)
        return None if may_exist else build_answer(query, rcode.NXDOMAIN)
    kind = rdatatype.PTR if name.endswith(REVERSE_DOMAIN) else rdatatype.A
    values = values if query.question[0].rdtype == kind else ()
    return build_answer(query, rcode.NOERROR, values, bytes_max)


def _create_bucket(_sender: str) -> TokenBucket:
    return TokenBucket(limits.DNS_SECONDS_PER_TASK)
