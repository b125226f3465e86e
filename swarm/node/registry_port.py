"""Offers the cluster's registry on a manager. Its server is started on demand."""

from pathlib import Path

from swarm.host.sockets.activation import serve_on_demand
from swarm.model.networks.networks import registry_port
from swarm.node.addresses import Addresses
from swarm.node.listeners import bind_when_free


async def serve_registry(addresses: Addresses, swarmd_socket: Path, worker_folder: Path) -> None:
    """Serve the registry until cancelled."""
    port = registry_port(addresses.join_port)
    with await bind_when_free(addresses.listen_host, port, "The registry") as listening:
        arguments = [str(swarmd_socket), str(worker_folder)]
        await serve_on_demand(listening, "the registry", "swarm.gateways.registry.main", arguments)
