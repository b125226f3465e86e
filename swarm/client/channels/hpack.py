"""Minimal HTTP/2 header compression, just enough to call swarmd and read a call's status.

Names from the static table and Huffman-coded strings are decoded as "". The gRPC library in swarmd
uses neither for grpc-status and grpc-message. Source: RFC 7541.
"""

from __future__ import annotations

import io
from collections import deque
from collections.abc import Mapping

_STATIC_ENTRIES = 61
# The default dynamic table size is 4096 bytes, and each entry takes at least 32 bytes.
_DYNAMIC_ENTRIES_MAX = 4096 // 32


def encode(headers: Mapping[str, str]) -> bytes:
    """Encode headers as plain literals. Each name and value must be shorter than 127 bytes."""
    fields = ((name.encode(), value.encode()) for name, value in headers.items())
    return b"".join(b"\0%c%b%c%b" % (len(name), name, len(value), value) for name, value in fields)


class Decoder:
    """Decodes the header blocks of one connection, which must be passed in order."""

    def __init__(self) -> None:
        self._table: deque[tuple[str, str]] = deque(maxlen=_DYNAMIC_ENTRIES_MAX)

    def decode(self, block: bytes) -> dict[str, str]:
        """Return the headers of a block. Raise IndexError if it is malformed."""
        headers: list[tuple[str, str]] = []
        source = io.BytesIO(block)
        for (first,) in iter(lambda: source.read(1), b""):
            if first & 0x80:  # indexed header field
                headers.append(self._look_up(_read_integer(source, first, 7)))
            elif first & 0x40:  # literal header field with incremental indexing
                headers.append(self._read_literal(source, _read_integer(source, first, 6)))
                self._table.appendleft(headers[-1])
            elif first & 0x20:  # dynamic table size update, which is safe to ignore
                _read_integer(source, first, 5)
            else:
                headers.append(self._read_literal(source, _read_integer(source, first, 4)))
        return dict(headers)

    def _read_literal(self, source: io.BytesIO, name_index: int) -> tuple[str, str]:
        name = self._look_up(name_index)[0] if name_index else _read_string(source)
        return name, _read_string(source)

    def _look_up(self, index: int) -> tuple[str, str]:
        return self._table[index - _STATIC_ENTRIES - 1] if index > _STATIC_ENTRIES else ("", "")


def _read_string(source: io.BytesIO) -> str:
    first = source.read(1)[0]
    text = source.read(_read_integer(source, first, 7))
    return "" if first & 0x80 else text.decode(errors="replace")


def _read_integer(source: io.BytesIO, first: int, prefix_bits: int) -> int:
    """Read an integer that starts in the low bits of the byte `first` (section 5.1)."""
    mask = (1 << prefix_bits) - 1
    value, shift = first & mask, 0
    continues = value == mask
    while continues:
        byte = source.read(1)[0]
        value += (byte & 0x7F) << shift
        continues, shift = byte > 0x7F, shift + 7
    return value
