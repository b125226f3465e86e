"""Runs the Engine API's HTTP server on a listening socket.

swarmd starts it as `python -m swarm.engine_api.main DESCRIPTOR SWARMD_SOCKET ACCESS`. The server
sends all its calls to that swarmd, so it has no more privileges than the node. It exits when its
stdin closes. `swarmctl system serve` calls `serve` directly.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
from collections.abc import Sequence

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from swarm.client import Client
from swarm.client.endpoints import Endpoint
from swarm.daemon.sockets.activation import run_activated
from swarm.engine_api.server import Server
from swarm.model.docker.access import Access

# Match Docker's generous limits on URL and header length. `docker service ps` puts every service in
# the URL, and registry credentials make for long headers.
_HEAD_BYTES_MAX = 1 << 20


async def serve(
    client: Client, listening: socket.socket, stop: asyncio.Event, access: Access = Access.FULL
) -> None:
    """Answer requests until `stop` is set, or until SIGINT or SIGTERM arrives."""
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    runner = web.AppRunner(
        Server(client, access).app,
        access_log=None,
        # Cancel a handler when its client disconnects, so that log streams are closed.
        handler_cancellation=True,
        shutdown_timeout=1.0,
        max_line_size=_HEAD_BYTES_MAX,
        max_field_size=_HEAD_BYTES_MAX,
    )
    logging.getLogger("aiohttp.server").addFilter(_is_safe_to_log)
    await runner.setup()
    await web.SockSite(runner, listening).start()
    await stop.wait()
    await runner.cleanup()


def _is_safe_to_log(record: logging.LogRecord) -> bool:
    """Return False for records that quote a malformed request, which may contain credentials."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


async def _serve_for_swarmd(
    listening: socket.socket, arguments: Sequence[str], stop: asyncio.Event
) -> None:
    swarmd_socket, access = arguments
    swarmd = Endpoint(f"unix://{swarmd_socket}", f"unix:{swarmd_socket}", is_unix=True)
    await serve(Client([swarmd]), listening, stop, Access(access))


if __name__ == "__main__":
    run_activated("Docker's API", _serve_for_swarmd)
