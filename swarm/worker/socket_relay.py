"""Forwards connections from a socket that tasks mount to one of the node's Docker sockets.

Usage: `python socket_relay.py OWN_PATH NODE_SOCKET`, with the listening socket as stdin. The relay
outlives the agent and swarmd, and exits when its socket file is deleted. It imports only the
standard library, so it needs little memory and keeps running through an upgrade.
"""

import os
import socket
import sys
import threading
import time
from contextlib import suppress

_CHUNK_BYTES = 1 << 16
_DELETION_POLL_S = 1.0
_ACCEPT_PAUSE_S = 0.1  # avoids a busy loop when out of file descriptors or threads


def _copy(source: socket.socket, sink: socket.socket) -> None:
    """Copy bytes until EOF, then half-close `sink`. `docker exec -i` relies on the half-close."""
    with suppress(OSError):
        while data := source.recv(_CHUNK_BYTES):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


def _forward(task: socket.socket, node_socket: str) -> None:
    with task, socket.socket(socket.AF_UNIX) as node, suppress(OSError):
        node.connect(node_socket)
        upload = threading.Thread(target=_copy, args=(task, node), daemon=True)
        upload.start()
        _copy(node, task)
        task.shutdown(socket.SHUT_RDWR)
        upload.join()


def _accept_forever(listening: socket.socket, node_socket: str) -> None:
    while True:
        try:
            task, _ = listening.accept()
            threading.Thread(target=_forward, args=(task, node_socket), daemon=True).start()
        except (OSError, RuntimeError):
            time.sleep(_ACCEPT_PAUSE_S)


def main() -> None:
    own_path, node_socket = sys.argv[1:]
    listening = socket.socket(fileno=sys.stdin.fileno())
    listening.setblocking(True)
    threading.Thread(target=_accept_forever, args=(listening, node_socket), daemon=True).start()
    with suppress(FileNotFoundError):
        own = os.stat(own_path)  # noqa: PTH116 - pathlib costs memory
        while os.path.samestat(own, os.stat(own_path)):  # noqa: PTH116
            time.sleep(_DELETION_POLL_S)


if __name__ == "__main__":
    main()
