"""Sockets in tasks' network namespaces, for a process that gives up root's rights.

Entering a namespace needs CAP_SYS_ADMIN. A forked helper keeps it, and does nothing else than
create TCP and UDP sockets in the namespaces of this node's tasks (docs/design/networks.md).
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from contextlib import closing
from pathlib import Path

from swarm.worker.network.kernel.namespace import Namespace

_REQUEST = struct.Struct("??64p")  # A request says: is it IPv6, is it TCP, and the task's ID.


class TaskSockets:
    """Forks the helper, which ends with this process. Create it before threads or an event loop.

    A task's namespace is at `path_prefix` followed by the task's ID.
    """

    def __init__(self, path_prefix: str) -> None:
        self._channel, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with other_end:
            if os.fork() == 0:
                try:
                    os.closerange(0, other_end.fileno())
                    os.closerange(other_end.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
                    _serve_requests(other_end, path_prefix)
                finally:
                    os._exit(0)

    def create_socket(self, task_id: str, family: int, kind: int) -> socket.socket:
        """Return a new socket, or raise OSError if the task has no namespace.

        End this process if the helper is gone, because only a new process can fork another one.
        """
        flags = family == socket.AF_INET6, kind == socket.SOCK_STREAM
        try:
            self._channel.send(_REQUEST.pack(*flags, task_id.encode()))
            answer, descriptors, _, _ = socket.recv_fds(self._channel, 1, 1)
        except ConnectionError:
            answer, descriptors = b"", []
        if not answer:
            sys.exit("The helper that creates sockets has ended.")
        if not descriptors:
            raise OSError(f"can't create a socket for task {task_id}")
        return socket.socket(fileno=descriptors[0])


def _serve_requests(channel: socket.socket, path_prefix: str) -> None:
    while request := channel.recv(_REQUEST.size):
        try:
            created = _create_socket(path_prefix, *_REQUEST.unpack(request))
        except OSError:
            channel.send(b"-")
        else:
            with created:
                socket.send_fds(channel, [b"+"], [created.fileno()])


def _create_socket(path_prefix: str, is_ipv6: bool, is_tcp: bool, task_id: bytes) -> socket.socket:
    if not task_id.isalnum():
        raise FileNotFoundError("no such task")
    with closing(Namespace(Path(path_prefix + task_id.decode()))) as namespace, namespace.entered():
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        return socket.socket(family, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM)
