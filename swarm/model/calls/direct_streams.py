"""What a client and an agent on one machine agree on, to move a call's data past swarmd.

The client connects to the agent's socket, and sends a task's id as a frame. If the agent has that
task, it answers with a token. The client then makes its usual gRPC call with the token, and the
agent moves that call's data over the connection. An archive is sent as it is, and each message of
`Attach` is a frame. docs/design/containers.md gives the reasons.
"""

from __future__ import annotations

import struct

TOKEN_BYTES = 16
# A client sends this instead of a task's id, to load or save images. No task has this id.
IMAGE_STORE = "/images"
# A frame starts with the length of its content.
FRAME_HEADER = struct.Struct(">I")
# A writer can get this far ahead of its reader, so the two rarely have to wake each other.
SEND_BUFFER_BYTES = 1 << 20


def stream_socket_of(swarmd_socket: str) -> str:
    """Return the path of the agent's socket. For example, DIR/swarmd.sock gives DIR/swarmd.data."""
    return f"{swarmd_socket.removesuffix('.sock')}.data"
