"""Picks the host ports of tasks that run as plain processes."""

from __future__ import annotations

import errno
import os
import socket


class PortClaims:
    """Gives each port to one task, even if several agents run on this machine.

    A port looks free until its task starts to listen. To claim it, we bind an abstract unix socket
    that is named after the port. The kernel releases that name if the agent exits.
    """

    def __init__(self) -> None:
        self._descriptors_by_task: dict[str, list[int]] = {}

    def claim(self, task_id: str) -> int:
        """Return a port that is free for TCP and UDP, on every address."""
        while True:
            with (
                socket.socket() as tcp,
                socket.socket(type=socket.SOCK_DGRAM) as udp,
                socket.socket(socket.AF_UNIX) as claim,
            ):
                tcp.bind(("", 0))
                port: int = tcp.getsockname()[1]
                try:
                    udp.bind(("", port))
                    claim.bind(f"\0swarm/port/{port}")
                except OSError as error:
                    if error.errno == errno.EADDRINUSE:
                        continue
                    raise
                self._descriptors_by_task.setdefault(task_id, []).append(claim.detach())
                return port

    def release(self, task_id: str) -> None:
        for descriptor in self._descriptors_by_task.pop(task_id, ()):
            os.close(descriptor)
