"""Runs the cluster's registry in a child process of a manager's swarmd.

See docs/design/images.md.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from swarm.client import Client
from swarm.client.endpoints import Endpoint
from swarm.gateways.registry.access import Access
from swarm.gateways.registry.blobs import Blobs
from swarm.gateways.registry.logins import Logins
from swarm.gateways.registry.server import Server
from swarm.host.sockets.activation import run_activated
from swarm.host.sockets.http_server import serve_http
from swarm.model.limits import HTTPS_FROM_STRANGERS

# A client gets status 503 if the manager has no leader for this long.
_MANAGER_TIMEOUT_S = 10.0
_CLEAN_INTERVAL_S = 600.0


async def serve(listening: socket.socket, arguments: Sequence[str], stop: asyncio.Event) -> None:
    swarmd_socket, worker_folder = arguments
    swarmd = Endpoint(f"unix://{swarmd_socket}", f"unix:{swarmd_socket}", is_unix=True)
    client = Client([swarmd], deadline_s=_MANAGER_TIMEOUT_S)
    access, blobs = Access(client), Blobs(Path(worker_folder))
    app = Server(Logins(client), blobs).app
    async with serve_http(app, listening, HTTPS_FROM_STRANGERS, tls_context=access.tls_context):
        while not stop.is_set():
            await blobs.remove_abandoned()
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), _CLEAN_INTERVAL_S)


if __name__ == "__main__":
    run_activated("registry", serve)
