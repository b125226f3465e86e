"""Exposes the node's Docker API to tasks that mount /var/run/docker.sock or a limited socket.

swarmd recreates its socket files on every start, but a bind mount would keep pointing to the old
inode. So tasks mount the socket of a relay process instead, which survives swarmd restarts.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from copy import deepcopy
from pathlib import Path

from swarm.host.sockets.unix_path import is_listening, listen_at, short_path
from swarm.model.docker.access import Access, access_of
from swarm.model.limits import (
    HTTP_FROM_ADMINISTRATORS,
    HTTP_FROM_LOG_COLLECTORS,
    SOCKET_CONNECTIONS_PER_CONTAINER_MAX,
)
from swarm.worker import socket_relay
from swarm.worker.runtime.driver import RuntimeFailed, TaskRun

_CONNECTIONS_BY_ACCESS = {
    Access.FULL: HTTP_FROM_ADMINISTRATORS.connections,
    Access.LOGS: HTTP_FROM_LOG_COLLECTORS.connections,
}


class TaskDockerSocket:
    """Redirects bind mounts of Docker sockets to the relays' sockets, which are in `folder`."""

    def __init__(
        self, folder: Path, node_sockets: Mapping[Access, Path], *, runs_containers: bool
    ) -> None:
        self._folder = folder
        self._node_sockets = node_sockets
        self._runs_containers = runs_containers
        self._relay_by_access: dict[Access, subprocess.Popen[bytes]] = {}

    def provide_socket(self, run: TaskRun) -> TaskRun:
        """Return the task with its mounts of Docker sockets redirected to this node's API.

        The process runtime doesn't support mounts, so its tasks get the first of these sockets as
        DOCKER_HOST instead. Raise RuntimeFailed if a relay can't be started.
        """
        mounts = run.container.mounts
        first = next(filter(None, map(access_of, mounts)), None)
        if first is None:
            return run
        if not self._runs_containers:
            run = run.with_mounts([mount for mount in mounts if not access_of(mount)])
            run.container.env.append(f"DOCKER_HOST=unix://{self._node_sockets[first]}")
            return run
        replaced = deepcopy(list(mounts))
        for mount in replaced:
            if access := access_of(mount):
                try:
                    self._ensure_relay(access)
                except OSError as error:
                    raise RuntimeFailed(f"cannot provide {mount.source}: {error}") from None
                mount.source = str(self._folder / access.file_name)
        return run.with_mounts(replaced)

    def _ensure_relay(self, access: Access) -> None:
        """Start the relay process unless it is already running, possibly from before a restart."""
        node_socket = self._node_sockets[access]
        # Any user in a container may use a limited socket, because most monitors don't run as root.
        mode = 0o660 if access is Access.FULL else 0o666
        connections_max = _CONNECTIONS_BY_ACCESS.get(access, SOCKET_CONNECTIONS_PER_CONTAINER_MAX)
        with short_path(self._folder / access.file_name) as path:
            if is_listening(path):
                return
            self._folder.chmod(0o700)  # The folder keeps the node's other users from the socket.
            with listen_at(path, mode=mode) as listening:
                os.chown(path, -1, node_socket.stat().st_gid)
                self._relay_by_access[access] = subprocess.Popen(
                    [
                        *(sys.executable, "-I", "-S", socket_relay.__file__),
                        *(self._folder / access.file_name, node_socket, str(connections_max)),
                    ],
                    stdin=listening.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    cwd="/",
                    start_new_session=True,
                )
