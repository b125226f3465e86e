"""Forwards connections from a socket that tasks mount to one of the node's Docker sockets.

Usage: `python socket_relay.py OWN_PATH NODE_SOCKET CONNECTIONS_MAX`, with the listening socket as
stdin. The limit applies to each container. The relay outlives the agent and swarmd, and exits when
its socket file is deleted. It imports only the standard library, so it needs little memory and
keeps running through an upgrade.
"""

import os
import select
import socket
import struct
import sys
import threading
import time
from contextlib import suppress
from operator import countOf

_CHUNK_BYTES = 1 << 14
_DELETION_POLL_S = 1.0
_ACCEPT_PAUSE_S = 0.1  # avoids a busy loop when out of file descriptors or threads
_RECONNECT_PAUSE_MS = 200
# A proxy can drop a service's routes if a request fails in the middle of its refresh. So the
# clients of this socket wait while swarmd is away.
_PROXY_SOCKET = "docker-read.sock"


def _copy(source: socket.socket, sink: socket.socket) -> None:
    """Copy bytes until EOF, then half-close `sink`. `docker exec -i` relies on the half-close."""
    with suppress(OSError):
        while data := source.recv(_CHUNK_BYTES):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


def _await_hang_up(task: socket.socket, timeout_ms: int | None = None) -> bool:
    waiting = select.poll()
    waiting.register(task, 0)  # poll always reports POLLHUP
    return bool(waiting.poll(timeout_ms))


def _upload(task: socket.socket, node: socket.socket) -> None:
    """Copy the task's bytes, and later tell the node if the task has stopped reading too."""
    _copy(task, node)
    _await_hang_up(task)
    with suppress(OSError):
        node.shutdown(socket.SHUT_RDWR)


def _forward(task: socket.socket, node_socket: str, waits: bool) -> None:
    with task, socket.socket(socket.AF_UNIX) as node, suppress(OSError):
        while node.connect_ex(node_socket):
            if not waits or _await_hang_up(task, _RECONNECT_PAUSE_MS):
                return
        upload = threading.Thread(target=_upload, args=(task, node), daemon=True)
        upload.start()
        _copy(node, task)
        for end in (task, node):
            end.shutdown(socket.SHUT_RDWR)
        upload.join()


def _container_of(task: socket.socket) -> bytes:
    """Return the client's cgroups, which all processes of a container share, or b"" if it ended."""
    pid, _, _ = struct.unpack("3i", task.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    with suppress(OSError), open(f"/proc/{pid}/cgroup", "rb") as file:  # noqa: PTH123
        return file.read()
    return b""


def _accept_forever(
    listening: socket.socket, node_socket: str, connections_max: int, waits: bool
) -> None:
    container_by_thread: dict[threading.Thread, bytes] = {}
    while True:
        try:
            task, _ = listening.accept()
            container = _container_of(task)
            container_by_thread = {t: c for t, c in container_by_thread.items() if t.is_alive()}
            if countOf(container_by_thread.values(), container) >= connections_max:
                task.close()
                continue
            thread = threading.Thread(target=_forward, args=(task, node_socket, waits), daemon=True)
            thread.start()
            container_by_thread[thread] = container
        except (OSError, RuntimeError):
            time.sleep(_ACCEPT_PAUSE_S)


def main() -> None:
    own_path, node_socket, connections_max = sys.argv[1:]
    listening = socket.socket(fileno=sys.stdin.fileno())
    listening.setblocking(True)
    arguments = (listening, node_socket, int(connections_max), own_path.endswith(_PROXY_SOCKET))
    threading.Thread(target=_accept_forever, args=arguments, daemon=True).start()
    with suppress(FileNotFoundError):
        own = os.stat(own_path)  # noqa: PTH116 - pathlib costs memory
        while os.path.samestat(own, os.stat(own_path)):  # noqa: PTH116
            time.sleep(_DELETION_POLL_S)


if __name__ == "__main__":
    main()
