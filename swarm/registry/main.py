"""Runs the cluster's registry in a child process of a manager's swarmd.

See docs/decisions/0026-a-registry-in-front-of-the-image-store.md.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Sequence
from pathlib import Path

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from swarm.client import Client
from swarm.client.endpoints import Endpoint
from swarm.daemon.sockets.activation import run_activated
from swarm.daemon.sockets.listener import Listener, allow_many_connections
from swarm.registry.access import Access
from swarm.registry.blobs import Blobs
from swarm.registry.connections import Connections
from swarm.registry.images import Images
from swarm.registry.server import Server

# A client gets status 503 if the manager has no leader for this long.
_MANAGER_TIMEOUT_S = 10.0
_CLEAN_INTERVAL_S = 600.0


async def serve(listening: socket.socket, arguments: Sequence[str], stop: asyncio.Event) -> None:
    swarmd_socket, worker_folder = arguments
    swarmd = Endpoint(f"unix://{swarmd_socket}", f"unix:{swarmd_socket}", is_unix=True)
    client = Client([swarmd], deadline_s=_MANAGER_TIMEOUT_S)
    access, blobs = Access(client), Blobs(Path(worker_folder))
    connections = Connections(access)
    server = Server(access, connections, blobs, Images(client, blobs))
    runner = web.AppRunner(server.app, access_log=None, auto_decompress=False)
    await runner.setup()
    http = runner.server
    assert http is not None
    logging.getLogger("swarm.registry").setLevel(logging.INFO)
    logging.getLogger("aiohttp.server").addFilter(_is_our_fault)
    allow_many_connections()
    listening.setblocking(False)
    Listener(listening, lambda accepted: connections.accept(accepted, http()))
    while not stop.is_set():
        await blobs.remove_abandoned()
        try:
            await asyncio.wait_for(stop.wait(), _CLEAN_INTERVAL_S)
        except TimeoutError:
            continue


def _is_our_fault(record: logging.LogRecord) -> bool:
    """Return False for log records about malformed requests and dropped connections.

    Any client could flood the log with these records, and they may contain credentials.
    """
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, HttpProcessingError | ConnectionError)


if __name__ == "__main__":
    run_activated("registry", serve)
