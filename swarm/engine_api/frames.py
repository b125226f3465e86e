"""Docker's framing for sending stdout and stderr over one connection."""

from __future__ import annotations

import struct

# The ERROR stream reports a server-side failure. Clients stop reading when they receive it.
STDOUT, STDERR, ERROR = 1, 2, 3
MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
# A terminal has a single output stream, so its output isn't framed.
RAW = "application/vnd.docker.raw-stream"
# A frame header holds the stream number and the payload length.
_HEAD = struct.Struct(">B3xI")


def frame(stream: int, data: bytes) -> bytes:
    return _HEAD.pack(stream, len(data)) + data
