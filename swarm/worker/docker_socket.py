"""Exposes the node's Docker API to tasks that mount /var/run/docker.sock.

swarmd recreates its socket file on every start, but a bind mount would keep pointing to the old
inode. So tasks mount the socket of a relay process instead, which survives swarmd restarts.
"""

from __future__ import annotations

import os
import posixpath
import subprocess
import sys
from copy import deepcopy
from pathlib import Path

from swarm import api
from swarm.daemon.sockets.unix_path import is_listening, listen_at, short_path
from swarm.worker import socket_relay
from swarm.worker.runtime.port import RuntimeFailed, TaskRun

_DOCKERS_PATHS = ("/var/run/docker.sock", "/run/docker.sock")
_RELAY_SOCKET = "docker.sock"


class TaskDockerSocket:
    """Redirects bind mounts of docker.sock to the relay's socket, which is created in `folder`."""

    def __init__(self, folder: Path, node_socket: Path, *, runs_containers: bool) -> None:
        self._folder = folder
        self._node_socket = node_socket
        self._runs_containers = runs_containers
        self._relay: subprocess.Popen[bytes] | None = None

    def provide_socket(self, run: TaskRun) -> TaskRun:
        """Return the task with any docker.sock mounts redirected to this node's Docker API.

        The process runtime doesn't support mounts, so its tasks get DOCKER_HOST instead. Raise
        RuntimeFailed if the relay can't be started.
        """
        mounts = run.container.mounts
        if not any(map(_is_docker_socket, mounts)):
            return run
        if not self._runs_containers:
            run = run.with_mounts([mount for mount in mounts if not _is_docker_socket(mount)])
            run.container.env.append(f"DOCKER_HOST=unix://{self._node_socket}")
            return run
        try:
            self._ensure_relay()
        except OSError as error:
            raise RuntimeFailed(f"cannot provide Docker's socket: {error}") from None
        replaced = deepcopy(list(mounts))
        for mount in filter(_is_docker_socket, replaced):
            mount.source = str(self._folder / _RELAY_SOCKET)
        return run.with_mounts(replaced)

    def _ensure_relay(self) -> None:
        """Start the relay process unless it is already running, possibly from before a restart."""
        with short_path(self._folder / _RELAY_SOCKET) as path:
            if is_listening(path):
                return
            with listen_at(path) as listening:
                os.chown(path, -1, self._node_socket.stat().st_gid)
                self._relay = subprocess.Popen(
                    [
                        *(sys.executable, "-I", "-S", socket_relay.__file__),
                        *(self._folder / _RELAY_SOCKET, self._node_socket),
                    ],
                    stdin=listening.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    cwd="/",
                    start_new_session=True,
                )


def _is_docker_socket(mount: api.Mount) -> bool:
    return mount.type == api.MOUNT_TYPE_BIND and posixpath.normpath(mount.source) in _DOCKERS_PATHS
