"""Offers the cluster's registry on a manager. Its server is started on demand."""

from pathlib import Path

from swarm.host.sockets.activation import serve_on_demand
from swarm.model.networks.networks import registry_port
from swarm.node.config import NodeConfig
from swarm.node.listeners import bind_when_free


async def serve_registry(config: NodeConfig, join_port: int, worker_folder: Path) -> None:
    """Serve the registry until cancelled, if the setting `registry-addr` asks for it."""
    if not config.registry_addr:
        return
    port = registry_port(join_port)
    with await bind_when_free(config.registry_addr, port, "The registry") as listening:
        arguments = [str(config.socket), str(worker_folder)]
        await serve_on_demand(listening, "the registry", "swarm.gateways.registry.main", arguments)
