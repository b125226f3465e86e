"""The wire format for attaching to a task. Each frame has a type, a length and a payload."""

from __future__ import annotations

import struct

HEAD = struct.Struct(">cI")
SIZES = struct.Struct(">HH")  # A terminal size is sent as rows, then columns.
WELCOME, STDOUT, STDERR = b"a", b"o", b"e"
STDIN, STDIN_END, SIZE = b"i", b"f", b"w"
# The maximum number of bytes to read from a stream in one call.
READ_BYTES = 64 * 1024


def encode_frame(kind: bytes, data: bytes = b"") -> bytes:
    return HEAD.pack(kind, len(data)) + data


def split_frames(received: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
    """Return the complete frames in the buffer, and the bytes that are left over."""
    found: list[tuple[bytes, bytes]] = []
    while len(received) >= HEAD.size:
        kind, size = HEAD.unpack_from(received)
        end = HEAD.size + size
        if len(received) < end:
            break
        found.append((kind, received[HEAD.size : end]))
        received = received[end:]
    return found, received
