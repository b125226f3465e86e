"""Socket activation: swarmd binds a socket, and starts its server when the first client connects.

An unused server therefore costs nothing. Clients wait in the socket's backlog while the server
starts or restarts. The server is a child process that exits when its stdin closes.
"""

import asyncio
import faulthandler
import logging
import os
import socket
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NoReturn

from swarm.host.background import wait_readable
from swarm.host.sockets.listener import BACKLOG

log = logging.getLogger(__name__)

_RESTART_PAUSE_S = 0.5  # avoids a busy loop if the server keeps failing to start
_STOP_TIMEOUT_S = 3.0  # longer than the 1 s that servers wait for requests in flight


async def serve_on_demand(
    listening: socket.socket, name: str, module: str, arguments: Sequence[str]
) -> NoReturn:
    """Start `python -m module` whenever a client connects and the server isn't running.

    The module must call `run_activated`. `name` identifies the server in log messages. Cancelling
    this coroutine stops the server.
    """
    while True:
        await wait_readable(listening.fileno())  # The client stays in the socket's backlog.
        try:
            code = await _run_server(listening, module, arguments)
            log.warning("The server of %s ended with exit code %d.", name, code)
            if code > 0:
                _turn_clients_away(listening)
        except OSError as error:
            log.warning("The server of %s can't start: %s", name, error)
            _turn_clients_away(listening)
        await asyncio.sleep(_RESTART_PAUSE_S)


def run_activated(
    name: str, serve: Callable[[socket.socket, Sequence[str], asyncio.Event], Awaitable[None]]
) -> NoReturn:
    """Run a socket-activated server in the child process, then exit the process.

    `serve` receives the inherited listening socket, the command-line arguments, and an event that
    is set when the server should stop.
    """
    descriptor, *arguments = sys.argv[1:]
    faulthandler.enable()
    logging.basicConfig(format=f"%(asctime)s %(levelname)s {name}: %(message)s")
    listening = socket.socket(fileno=int(descriptor))
    listening.set_inheritable(False)

    async def run() -> None:
        stop = asyncio.Event()
        # stdin is a pipe that swarmd never writes to, so it becomes readable only at EOF.
        asyncio.get_running_loop().add_reader(sys.stdin, stop.set)
        await serve(listening, arguments, stop)

    asyncio.new_event_loop().run_until_complete(run())
    # A normal exit would wait for handler threads, which may be retrying calls to a dead swarmd.
    os._exit(0)


async def _run_server(listening: socket.socket, module: str, arguments: Sequence[str]) -> int:
    """Run the server until it exits, and return its exit code. Stop it if cancelled."""
    server = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", module, str(listening.fileno()), *arguments),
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
    """Accept and close all pending connections, so clients don't hang after the server fails."""
    with suppress(OSError):
        for _ in range(BACKLOG):
            listening.accept()[0].close()
