"""Offers Docker's Engine API on a unix socket. Its server runs on demand, as a child process."""

import asyncio
import socket
from contextlib import suppress

from swarm.daemon.background import Background
from swarm.daemon.sockets.activation import serve_on_demand
from swarm.daemon.sockets.unix_path import check_path, is_listening, listen_at
from swarm.node.config import NodeConfig

# If swarmd is killed, its Engine API subprocess keeps listening until it sees EOF on stdin. The
# next swarmd waits this long for the socket to be released.
_RELEASE_TIMEOUT_S = 5.0
_RELEASE_POLL_S = 0.05


class DockerSocket:
    """The node's socket for Docker's clients. It has the same mode and group as swarmd's socket."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._listening: socket.socket | None = None
        self._background = Background()

    async def open(self) -> None:
        """Create the socket. Raise OSError if its path is unusable or belongs to another server."""
        path, group = self._config.docker_socket_path, self._config.group
        with suppress(TimeoutError):
            async with asyncio.timeout(_RELEASE_TIMEOUT_S):
                while is_listening(path):  # noqa: ASYNC110 - no event reports this
                    await asyncio.sleep(_RELEASE_POLL_S)
        check_path(path, group, advice="choose another with --docker-socket")
        self._listening = listen_at(path, group)

    def serve(self) -> None:
        """Start answering clients. Call this after `open`, once swarmd's own socket answers."""
        assert self._listening is not None
        module, arguments = "swarm.engine_api.main", [str(self._config.socket)]
        self._background.spawn(serve_on_demand(self._listening, "Docker's API", module, arguments))

    async def close(self) -> None:
        await self._background.cancel()
        if self._listening is not None:
            self._config.docker_socket_path.unlink(missing_ok=True)
            self._listening.close()
