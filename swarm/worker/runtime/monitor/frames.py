"""What goes over a monitor's socket `attach`: frames, each a kind, a length, and so many bytes."""

from __future__ import annotations

import struct

HEAD = struct.Struct(">cI")
SIZES = struct.Struct(">HH")  # rows, columns
WELCOME, STDOUT, STDERR = b"a", b"o", b"e"
STDIN, STDIN_END, SIZE = b"i", b"f", b"w"
# As much is read of a stream at once.
READ_BYTES = 64 * 1024


def encode_frame(kind: bytes, data: bytes = b"") -> bytes:
    return HEAD.pack(kind, len(data)) + data


def split_frames(received: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
    """The frames that have come whole, and the rest."""
    found: list[tuple[bytes, bytes]] = []
    while len(received) >= HEAD.size:
        kind, size = HEAD.unpack_from(received)
        end = HEAD.size + size
        if len(received) < end:
            break
        found.append((kind, received[HEAD.size : end]))
        received = received[end:]
    return found, received
