"""Offers Docker's Engine API on a unix socket, and runs its server as a child process.

swarmd only binds the socket. It starts the server (`swarm.engine_api.main`) when a client connects,
so a node that nobody asks pays nothing. Clients wait in the socket's backlog while the server
starts or restarts. The server exits when its stdin closes.
"""

import asyncio
import logging
import socket
import sys
from contextlib import suppress

from swarm.daemon.background import Background
from swarm.daemon.sockets.listener import BACKLOG
from swarm.daemon.sockets.unix_path import check_path, is_listening, listen_at
from swarm.node.config import NodeConfig

log = logging.getLogger(__name__)

_RESTART_PAUSE_S = 0.5  # a server that can't start must not keep a CPU busy
_STOP_TIMEOUT_S = 3.0  # the server gives running requests one second
# The server of a killed swarmd holds the socket until it notices that its stdin has closed.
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
        self._background.spawn(self._supervise(self._listening))

    async def close(self) -> None:
        await self._background.cancel()
        if self._listening is not None:
            self._config.docker_socket_path.unlink(missing_ok=True)
            self._listening.close()

    async def _supervise(self, listening: socket.socket) -> None:
        while True:
            await _wait_for_client(listening)
            try:
                code = await self._run_server(listening)
                log.warning("The server of Docker's API ended with exit code %d.", code)
                if code > 0:
                    _turn_clients_away(listening)
            except OSError as error:
                log.warning("The server of Docker's API can't start: %s", error)
                _turn_clients_away(listening)
            await asyncio.sleep(_RESTART_PAUSE_S)

    async def _run_server(self, listening: socket.socket) -> int:
        """Run the server until it exits, and return its exit code. Stop it if cancelled."""
        server = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "swarm.engine_api.main"),
            *(str(listening.fileno()), str(self._config.socket)),
            stdin=asyncio.subprocess.PIPE,
            pass_fds=[listening.fileno()],
        )
        assert server.stdin is not None
        try:
            return await server.wait()
        finally:
            server.stdin.close()
            try:
                await asyncio.wait_for(server.wait(), _STOP_TIMEOUT_S)
            except TimeoutError:
                server.kill()
                await server.wait()


def _turn_clients_away(listening: socket.socket) -> None:
    """Close the waiting connections, which would otherwise hang on a server that can't start."""
    with suppress(OSError):
        for _ in range(BACKLOG):
            listening.accept()[0].close()


async def _wait_for_client(listening: socket.socket) -> None:
    """Wait until a connection is in the socket's backlog, without accepting it."""
    loop, has_client = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listening, has_client.set)
    try:
        await has_client.wait()
    finally:
        loop.remove_reader(listening)
