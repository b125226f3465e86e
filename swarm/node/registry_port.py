"""Offers the cluster's registry on a manager. Its server (`swarm.registry.main`) runs on demand."""

import asyncio
import logging
import socket
from pathlib import Path

from swarm.daemon.sockets.activation import serve_on_demand
from swarm.daemon.sockets.listener import bind
from swarm.model.networks import registry_port
from swarm.node.addresses import Addresses

log = logging.getLogger(__name__)

_BIND_RETRY_S = 2.0


async def serve_registry(addresses: Addresses, swarmd_socket: Path, worker_folder: Path) -> None:
    """Serve the registry until cancelled."""
    port = registry_port(addresses.join_port)
    with await _bind_when_free(addresses.listen_host, port) as listening:
        arguments = [str(swarmd_socket), str(worker_folder)]
        await serve_on_demand(listening, "the registry", "swarm.registry.main", arguments)


async def _bind_when_free(host: str, port: int) -> socket.socket:
    """Bind the port, retrying until that succeeds.

    A failure isn't fatal, because the manager can work without its registry.
    """
    has_warned = False
    while True:
        try:
            return bind(host, port)
        except (OSError, OverflowError) as error:
            if not has_warned:
                log.warning("The registry can't listen on port %d yet: %s", port, error)
            has_warned = True
        await asyncio.sleep(_BIND_RETRY_S)
