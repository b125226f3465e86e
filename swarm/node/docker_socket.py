"""Offers Docker's Engine API on unix sockets. Each has its own server, which runs on demand."""

import asyncio
import socket
from contextlib import suppress
from pathlib import Path

from swarm.host.background import Background
from swarm.host.sockets.activation import serve_on_demand
from swarm.host.sockets.unix_path import check_path, is_listening, listen_at
from swarm.model.docker.access import Access
from swarm.node.config import NodeConfig

# If swarmd is killed, its Engine API subprocess keeps listening until it sees EOF on stdin. The
# next swarmd waits this long for the socket to be released.
_RELEASE_TIMEOUT_S = 5.0
_RELEASE_POLL_S = 0.05


class DockerSockets:
    """The node's sockets for Docker's clients, with the same mode and group as swarmd's socket.

    Each socket has its own server process, so the clients of one can't slow down the others.
    """

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._listening_by_access: dict[Access, socket.socket] = {}
        self._background = Background()

    async def open(self) -> None:
        """Create the sockets. Raise OSError if a path is unusable or belongs to another server."""
        group = self._config.group
        for access, path in self._config.docker_socket_paths.items():
            await _wait_for_release(path)
            flag = "--docker-socket" if access is Access.FULL else "--socket"
            check_path(path, group, advice=f"choose another with {flag}")
            self._listening_by_access[access] = listen_at(path, group)

    def serve(self) -> None:
        """Start answering clients. Call this after `open`, once swarmd's own socket answers."""
        for access, listening in self._listening_by_access.items():
            module, arguments = "swarm.gateways.engine_api.main", [str(self._config.socket), access]
            self._background.spawn(serve_on_demand(listening, access.file_name, module, arguments))

    async def close(self) -> None:
        # The files go first, or a new client would wait in a backlog that we then discard.
        for access in self._listening_by_access:
            self._config.docker_socket_paths[access].unlink(missing_ok=True)
        await self._background.cancel()
        for listening in self._listening_by_access.values():
            listening.close()


async def _wait_for_release(path: Path) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(_RELEASE_TIMEOUT_S):
            while is_listening(path):  # noqa: ASYNC110 - no event reports this
                await asyncio.sleep(_RELEASE_POLL_S)
