"""Send and read netlink(7) messages without pyroute2, for lists whose length a task controls."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator

NETLINK_NETFILTER = 12
NESTED = 0x8000  # This flag marks an attribute that contains attributes.

_HEADER = struct.Struct("=IHH8x")  # The length, type and flags fields of `struct nlmsghdr`.
_ATTRIBUTE = struct.Struct("=HH")  # A netlink attribute starts with its length and type.
_ERROR_CODE = struct.Struct("=i")
_ERROR, _DONE = 2, 3
_ACKNOWLEDGED_REQUEST, _DUMP_REQUEST = 0x5, 0x301
_DATAGRAM_BYTES_MAX = 65_536


def dump_messages(netlink: socket.socket, kind: int, request: bytes) -> Iterator[bytes]:
    """Ask the kernel for a list, and yield its messages as they arrive, or raise OSError."""
    netlink.send(_HEADER.pack(_HEADER.size + len(request), kind, _DUMP_REQUEST) + request)
    while True:
        for answer_kind, message in _split_records(netlink.recv(_DATAGRAM_BYTES_MAX), _HEADER):
            if answer_kind == _DONE:
                return
            if answer_kind == _ERROR:
                code = -_ERROR_CODE.unpack_from(message)[0]
                raise OSError(code, os.strerror(code))
            yield message


def send_request(netlink: socket.socket, kind: int, request: bytes) -> int:
    """Send a request, and return the kernel's error code, which is 0 on success."""
    netlink.send(_HEADER.pack(_HEADER.size + len(request), kind, _ACKNOWLEDGED_REQUEST) + request)
    return -_ERROR_CODE.unpack_from(netlink.recv(_DATAGRAM_BYTES_MAX), _HEADER.size)[0]


def pack_attribute(kind: int, value: bytes) -> bytes:
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def split_attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and value of each attribute."""
    return _split_records(data, _ATTRIBUTE)


def _split_records(data: bytes, header: struct.Struct) -> Iterator[tuple[int, bytes]]:
    offset = 0
    while offset < len(data):
        length, kind = header.unpack_from(data, offset)[:2]
        yield kind & ~NESTED, data[offset + header.size : offset + length]
        offset += (length + 3) & ~3
