"""Docker's own bridge networks, for a local cluster whose nodes can't have routers.

All nodes of such a cluster share one engine. Each of the cluster's networks becomes one bridge
network there. Docker then resolves the services' names and keeps the networks apart.
"""

from __future__ import annotations

import asyncio
import errno
import json
import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

from aiodocker import Docker, DockerError
from aiodocker.networks import DockerNetwork

from swarm import api
from swarm.worker.runtime.driver import CLUSTER_LABEL, TaskRun

_LOCK_POLL_S = 0.02  # Docker takes about this long to create a container.


class EngineNetworks:
    """Creates and removes a cluster's bridge networks. Docker client errors propagate."""

    def __init__(self, docker: Callable[[], Docker], cluster_id: str) -> None:
        self._docker = docker
        self._cluster_id = cluster_id

    @asynccontextmanager
    async def provide(self, run: TaskRun, config: dict[str, Any]) -> AsyncGenerator[None]:
        """Create a task's networks, and add the first one to its container's `config`.

        Create and connect the container inside the block, where no node can remove the networks.
        """
        if not run.engine_networks:
            yield
            return
        async with self._lock():
            existing = await self._list_networks()
            for network in run.engine_networks:
                if _name_of(network) not in existing:
                    await self._create_network(network)
            first = run.engine_networks[0]
            config["HostConfig"]["NetworkMode"] = _name_of(first)
            config["NetworkingConfig"] = {"EndpointsConfig": {_name_of(first): _endpoint(first)}}
            yield

    async def connect_container(self, run: TaskRun, container_id: str) -> None:
        """Attach a newly created container to the rest of its task's networks."""
        for network in run.engine_networks[1:]:
            await DockerNetwork(self._docker(), _name_of(network)).connect(
                {"Container": container_id, "EndpointConfig": _endpoint(network)}
            )

    async def remove_unused(self) -> None:
        """Remove the networks that have no container, not even a stopped one."""
        if not await self._list_networks():
            return  # Nodes with routers have no such networks, and needn't wait for each other.
        async with self._lock():
            for name in await self._list_networks():
                await remove_if_unused(self._docker(), name)

    async def _create_network(self, network: api.NetworkReference) -> None:
        # Docker chooses the subnet, because it enters the machine's routing table. The cluster's
        # own subnet could hide the user's LAN.
        await self._docker().networks.create(
            {
                "Name": _name_of(network),
                "Internal": network.internal,
                "Labels": {CLUSTER_LABEL: self._cluster_id},
            }
        )

    async def _list_networks(self) -> set[str]:
        ours = {"label": [f"{CLUSTER_LABEL}={self._cluster_id}"]}
        return {network["Name"] for network in await self._docker().networks.list(filters=ours)}

    @asynccontextmanager
    async def _lock(self) -> AsyncGenerator[None]:
        """Keep the cluster's other nodes from changing the networks.

        Docker before version 25 lets two clients create networks with the same name. The lock is
        an abstract socket, which needs no file and disappears with its process.
        """
        with socket.socket(socket.AF_UNIX) as lock:
            while True:
                try:
                    lock.bind(f"\0swarm-networks-{self._cluster_id}")
                    break
                except OSError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
                await asyncio.sleep(_LOCK_POLL_S)
            yield


async def remove_if_unused(docker: Docker, name: str) -> None:
    """Remove a Docker network unless a container is on it."""
    # Check for stopped containers too, since Docker would let us delete their network.
    on_network = json.dumps({"network": [name]})
    if not await docker.containers.list(all=True, limit=1, filters=on_network):
        # If deleting the network fails, we retry the next time a task is removed.
        with suppress(DockerError):
            await DockerNetwork(docker, name).delete()


def _name_of(network: api.NetworkReference) -> str:
    return f"{network.network_name}.{network.network_id[:12]}"


def _endpoint(network: api.NetworkReference) -> dict[str, Any]:
    return {"Aliases": list(network.aliases), "Links": list(network.links)}
