"""Decides which node of a `swarmctl local` cluster listens on localhost.

All nodes run on one machine, each with its own loopback address. The node that holds a file lock
also listens on localhost. The kernel releases the lock if that node dies.
"""

from __future__ import annotations

import fcntl
from pathlib import Path
from typing import IO

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.networks.networks import LOCALHOST


class LocalhostLock:
    """A file lock that selects the one node that binds localhost and other shared addresses."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: IO[str] | None = None

    def acquire(self) -> None:
        """Hold the lock until `close`. Raise BlockingIOError if another node holds it."""
        self._file = self._file or self._path.open("a")
        fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


def add_localhost_ports(service: api.IngressService) -> api.IngressService:
    """Return a copy of the service that also publishes its ports on localhost.

    Ports that already have a host IP aren't duplicated.
    """
    extended = copy_with(service)
    extended.ports.extend(
        copy_with(port, host_ip=LOCALHOST) for port in service.ports if not port.host_ip
    )
    return extended
