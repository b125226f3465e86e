"""Read and write DNS messages with dnspython, after checking that doing so is cheap.

Tasks write the queries, and anyone's name server writes the forwarded answers. A message of 60 kB
with many compression pointers takes seconds to parse.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Collection
from contextlib import suppress
from typing import Any

import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rdatatype
import dns.rrset
from dns.exception import DNSException, TooBig
from dns.message import Message

from swarm.model.limits import DNS_PARSED_ANSWER_BYTES_MAX, DNS_QUERY_BYTES_MAX

TCP_BYTES_MAX = 65_535
# Keep the DNS TTL short, because task addresses change whenever tasks are replaced.
TTL_S = 5
# A message starts with its ID, its flags, and the number of records in each of its four sections.
_HEADER = struct.Struct("!6H")
_UDP_BYTES_WITHOUT_EDNS = 512
_LENGTH_BYTES = 2  # Over TCP, each message follows its length.


def parse_query(wire: bytes) -> Message | None:
    """Return the query, or None unless it is small and has only one question and EDNS."""
    if _HEADER.size < len(wire) <= DNS_QUERY_BYTES_MAX:
        _, flags, *counts = _HEADER.unpack_from(wire)
        if (
            _is_lookup(flags)
            and not flags & dns.flags.QR
            and counts in ([1, 0, 0, 0], [1, 0, 0, 1])
        ):
            with suppress(DNSException):
                return dns.message.from_wire(wire)
    return None


def parse_answer_head(query: Message, wire: bytes) -> Message | None:
    """Return the header and question of another server's message, if it answers the query."""
    if len(wire) >= _HEADER.size:
        _, flags, questions, *_ = _HEADER.unpack_from(wire)
        if _is_lookup(flags) and questions <= 1:
            with suppress(DNSException):
                head = dns.message.from_wire(wire, question_only=True)
                return head if query.is_response(head) else None
    return None


def name_of(query: Message) -> str:
    """Return the name that is looked up, in lowercase and without the final dot."""
    return query.question[0].name.to_text(omit_final_dot=True).lower()


def udp_bytes_max(query: Message) -> int:
    """Return the size of the largest datagram that the client accepts."""
    return max(query.payload, _UDP_BYTES_WITHOUT_EDNS)


def build_answer(
    query: Message,
    code: dns.rcode.Rcode,
    values: Collection[str] = (),
    bytes_max: int = TCP_BYTES_MAX,
) -> bytes:
    """Return an answer with addresses or, for a PTR query, names. Their order is random."""
    answer = dns.message.make_response(query, recursion_available=True, pad=0)
    answer.set_rcode(code)
    if code in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        answer.flags |= dns.flags.AA
    [question] = query.question
    if values:
        texts = [f"{one}." for one in values] if question.rdtype == dns.rdatatype.PTR else values
        # Omit the record if the task's name is too long or otherwise invalid in DNS.
        with suppress(DNSException):
            records = dns.rrset.from_text_list(question.name, TTL_S, "IN", question.rdtype, texts)
            answer.answer.append(records)
    return _encode_answer(answer, bytes_max)


def shorten_answer(query: Message, wire: bytes, bytes_max: int) -> bytes:
    """Return another server's answer, with only the records that fit."""
    if len(wire) <= bytes_max:
        return wire
    if len(wire) <= DNS_PARSED_ANSWER_BYTES_MAX:
        with suppress(DNSException):
            return _encode_answer(dns.message.from_wire(wire), bytes_max)
    answer = dns.message.make_response(query, recursion_available=True, pad=0)
    answer.flags |= dns.flags.TC
    return answer.to_wire()


async def send_message(stream: socket.socket, wire: bytes) -> None:
    await asyncio.get_running_loop().sock_sendall(stream, len(wire).to_bytes(_LENGTH_BYTES) + wire)


async def receive_message(stream: socket.socket, bytes_max: int) -> bytes:
    """Read one message from a TCP connection, or raise ConnectionError."""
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


def _is_lookup(flags: int) -> bool:
    return dns.opcode.from_flags(flags) == dns.opcode.QUERY


def _encode_answer(answer: Message, bytes_max: int) -> bytes:
    """Encode an answer, truncating it and setting the TC flag if it is too long.

    Most clients then retry over TCP. Older Alpine images use the partial answer, so some records
    are kept.
    """
    while True:
        try:
            return answer.to_wire(max_size=bytes_max)
        except TooBig:
            if answer.authority or answer.additional:
                answer.authority.clear()
                answer.additional.clear()
                continue
            if not answer.answer:
                raise
        answer.flags |= dns.flags.TC
        last = answer.answer.pop()
        rows: list[Any] = list(last)
        if half := rows[: len(rows) // 2]:
            answer.answer.append(dns.rrset.from_rdata_list(last.name, last.ttl, half))
