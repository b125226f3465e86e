"""Read DNS queries and write their answers (RFC 1035, and RFC 6891 for EDNS).

Tasks write the queries, and anyone's name server writes the forwarded answers. So this module never
follows a compression pointer and never decodes a record. Its cost is linear in a message's size.
"""

from __future__ import annotations

import random
import socket
import struct
from collections.abc import Iterable
from typing import NamedTuple

from swarm.model.limits import DNS_QUERY_BYTES_MAX

NOERROR, SERVFAIL, NXDOMAIN, REFUSED = 0, 2, 3, 5
TYPE_A, TYPE_PTR = 1, 12
TCP_BYTES_MAX = 65_535
UDP_BYTES_MAX = 8192
# Keep the DNS TTL short, because task addresses change whenever tasks are replaced.
TTL_S = 5

_HEADER = struct.Struct("!6H")  # A message starts with its ID, its flags and four record counts.
_QUESTION = struct.Struct("!2H")  # A question's name is followed by its type and class.
_RECORD = struct.Struct("!HHIH")  # A record's name is followed by its type, class, TTL and length.
_IS_ANSWER, _OPCODE, _AUTHORITATIVE, _TRUNCATED = 0x8000, 0x7800, 0x400, 0x200
_RECURSION_DESIRED, _RECURSION_AVAILABLE = 0x100, 0x80
_CLASS_IN, _TYPE_OPT = 1, 41
_LABEL_BYTES_MAX, _NAME_BYTES_MAX = 63, 255
_UDP_BYTES_WITHOUT_EDNS = 512
_POINTER_TO_QUESTION = b"\xc0\x0c"
_OPT_RECORD = b"\0" + _RECORD.pack(_TYPE_OPT, DNS_QUERY_BYTES_MAX, 0, 0)


class Query(NamedTuple):
    wire: bytes
    question: bytes  # The encoded name, type and class, which an answer must repeat.
    name: str  # The name is in lowercase and has no final dot.
    type: int
    edns_bytes: int  # The largest UDP answer that the client accepts, or 0 if it has no EDNS.

    @property
    def udp_bytes_max(self) -> int:
        return min(max(self.edns_bytes, _UDP_BYTES_WITHOUT_EDNS), UDP_BYTES_MAX)


def parse_query(wire: bytes) -> Query | None:
    """Return the query, or None if it is too large, is malformed or doesn't have one question."""
    if not _HEADER.size < len(wire) <= DNS_QUERY_BYTES_MAX:
        return None
    _, flags, questions, *_ = _HEADER.unpack_from(wire)
    name_end = _skip_labels(wire, _HEADER.size)
    end = name_end + 1 + _QUESTION.size
    if flags & _IS_ANSWER or questions != 1 or end > len(wire) or wire[name_end]:
        return None
    name = _decode_name(wire[_HEADER.size : name_end])
    kind, _ = _QUESTION.unpack_from(wire, name_end + 1)
    has_edns = wire.startswith(_OPT_RECORD[:3], end)
    edns_bytes = int.from_bytes(wire[end + 3 : end + 5]) if has_edns else 0
    return Query(wire, wire[_HEADER.size : end], name, kind, edns_bytes)


def build_answer(
    query: Query, code: int, values: Iterable[str] = (), bytes_max: int = TCP_BYTES_MAX
) -> bytes:
    """Return an answer with addresses or, for a PTR query, names. Their order is random.

    If they don't all fit, the answer is marked as truncated. Most clients then retry over TCP.
    """
    query_id, flags, *_ = _HEADER.unpack_from(query.wire)
    flags = flags & (_OPCODE | _RECURSION_DESIRED) | _IS_ANSWER | _RECURSION_AVAILABLE | code
    if code in (NOERROR, NXDOMAIN):
        flags |= _AUTHORITATIVE
    options = _OPT_RECORD if query.edns_bytes else b""
    room = bytes_max - _HEADER.size - len(query.question) - len(options)
    encode = _encode_name if query.type == TYPE_PTR else socket.inet_aton
    unique = list(set(values))
    # Shuffle only as many values as can fit, because a service may have thousands of tasks.
    chosen = random.sample(unique, min(len(unique), room // _RECORD.size))
    records: list[bytes] = []
    for data in filter(None, map(encode, chosen)):
        record = _POINTER_TO_QUESTION + _RECORD.pack(query.type, _CLASS_IN, TTL_S, len(data)) + data
        room -= len(record)
        if room < 0:
            flags |= _TRUNCATED
            break
        records.append(record)
    header = _HEADER.pack(query_id, flags, 1, len(records), 0, bool(options))
    return b"".join([header, query.question, *records, options])


def is_answer_to(query: Query, wire: bytes) -> bool:
    """Return True if another server's message answers the query."""
    if len(wire) < _HEADER.size or wire[:2] != query.wire[:2]:
        return False
    _, flags, questions, *_ = _HEADER.unpack_from(wire)
    question = wire[_HEADER.size : _HEADER.size + len(query.question)]
    # A server that doesn't understand a query may send only a header.
    is_bare = questions == 0 and len(wire) == _HEADER.size
    is_same = questions == 1 and question.lower() == query.question.lower()
    return bool(flags & _IS_ANSWER) and (is_same or is_bare)


def is_truncated(answer: bytes) -> bool:
    return bool(_HEADER.unpack_from(answer)[1] & _TRUNCATED)


def shorten_answer(query: Query, answer: bytes, bytes_max: int) -> bytes:
    """Return another server's answer with only the records that fit.

    Older Alpine images don't retry over TCP, so they need the partial answer. Names point only to
    earlier records, so the first records are valid without the others.
    """
    if len(answer) <= bytes_max:
        return answer
    query_id, flags, _, count, *_ = _HEADER.unpack_from(answer)
    end, kept = _HEADER.size + len(query.question), 0
    while kept < count and (record_end := _skip_record(answer, end)) <= bytes_max:
        end, kept = record_end, kept + 1
    flags |= _TRUNCATED if kept < count else 0
    return _HEADER.pack(query_id, flags, 1, kept, 0, 0) + answer[_HEADER.size : end]


def _skip_labels(wire: bytes, offset: int) -> int:
    """Return the offset of the zero or pointer that ends a name, or the message's length."""
    limit = min(len(wire), offset + _NAME_BYTES_MAX)
    while offset < limit and 0 < wire[offset] <= _LABEL_BYTES_MAX:
        offset += 1 + wire[offset]
    return offset if offset < limit else len(wire)


def _skip_record(wire: bytes, offset: int) -> int:
    offset = _skip_labels(wire, offset)
    data_start = offset + (1 if wire.startswith(b"\0", offset) else 2) + _RECORD.size
    return data_start + int.from_bytes(wire[data_start - 2 : data_start])


def _decode_name(encoded: bytes) -> str:
    labels: list[bytes] = []
    while encoded:
        label, encoded = encoded[1 : 1 + encoded[0]], encoded[1 + encoded[0] :]
        labels.append(label.replace(b".", b"\\."))
    return b".".join(labels).lower().decode("latin-1")


def _encode_name(name: str) -> bytes:
    """Return the encoded name, or b"" if DNS can't express it."""
    labels = name.encode().split(b".")
    if not all(0 < len(label) <= _LABEL_BYTES_MAX for label in labels):
        return b""
    encoded = b"".join(bytes([len(label)]) + label for label in labels) + b"\0"
    return encoded if len(encoded) <= _NAME_BYTES_MAX else b""
