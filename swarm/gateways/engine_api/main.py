"""Runs the Engine API's HTTP server on a listening socket.

swarmd runs this module with the arguments `DESCRIPTOR SWARMD_SOCKET ACCESS`. The server sends all
its calls to that swarmd, so it has no more privileges than the node. It exits when its stdin
closes. `swarmctl system serve` calls `serve` directly.
"""

from __future__ import annotations

import asyncio
import signal
import socket
from collections.abc import Sequence

from swarm.client import Client
from swarm.client.connection import DEADLINE_S
from swarm.client.endpoints import Endpoint
from swarm.gateways.engine_api.server import Server
from swarm.host.signals import handle_signal
from swarm.host.sockets.activation import run_activated
from swarm.host.sockets.http_server import serve_http
from swarm.model import limits
from swarm.model.docker.access import Access

_LIMITS_BY_ACCESS = {
    Access.FULL: limits.HTTP_FROM_ADMINISTRATORS,
    Access.READ: limits.HTTP_FROM_STRANGERS,
    Access.LOGS: limits.HTTP_FROM_LOG_COLLECTORS,
    Access.CERTIFICATES: limits.HTTP_FROM_CERTIFICATE_SERVICE,
}
_PROXY_DEADLINE_S = limits.HTTP_FROM_STRANGERS.timeout_s * 0.8


async def serve(
    client: Client, listening: socket.socket, stop: asyncio.Event, access: Access = Access.FULL
) -> None:
    """Answer requests until `stop` is set, or until SIGINT or SIGTERM arrives."""
    for number in (signal.SIGINT, signal.SIGTERM):
        handle_signal(number, stop.set)
    app = Server(client, access).app
    # Cancel a handler when its client disconnects, so that log streams are closed.
    async with serve_http(app, listening, _LIMITS_BY_ACCESS[access], cancels_handlers=True):
        await stop.wait()


async def _serve_for_swarmd(
    listening: socket.socket, arguments: Sequence[str], stop: asyncio.Event
) -> None:
    swarmd_socket, access = arguments
    swarmd = Endpoint(f"unix://{swarmd_socket}", f"unix:{swarmd_socket}", is_unix=True)
    # A proxy must get its answer before its connection runs out of time (last_answers.py).
    client = Client([swarmd], deadline_s=_PROXY_DEADLINE_S if access == Access.READ else DEADLINE_S)
    client.short_specs = access != Access.FULL
    await serve(client, listening, stop, Access(access))


if __name__ == "__main__":
    run_activated("Docker's API", _serve_for_swarmd)
