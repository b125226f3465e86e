"""Connects stdin and stdout to a unix socket. rsync and restic run this in place of ssh.

This module runs in the sandbox, and imports little, because a database may be waiting for it.
"""

import _socket
import _thread
import os
import sys

_CHUNK_BYTES = 256 << 10


def main() -> None:
    """Relay until the socket closes. The first argument is its path, and the others are ignored."""
    connection = _socket.socket(_socket.AF_UNIX)
    connection.connect(sys.argv[1])
    os.set_blocking(0, True)
    os.set_blocking(1, True)
    _thread.start_new_thread(_send_input, (connection,))
    _copy(connection.fileno(), 1)
    os._exit(0)


def _send_input(connection: _socket.socket) -> None:
    _copy(0, connection.fileno())
    connection.shutdown(_socket.SHUT_WR)


def _copy(source: int, target: int) -> None:
    try:
        while data := os.read(source, _CHUNK_BYTES):
            while data:
                data = data[os.write(target, data) :]
    except ConnectionError:
        pass  # The agent reports why the pipe has ended.
