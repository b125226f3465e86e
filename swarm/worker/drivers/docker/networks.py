"""Creates and removes the Docker networks that this node's tasks use.

Each service gets its own Docker network for each of its networks. Otherwise Docker's resolver would
answer for the hostnames of other services on this node, whatever their stack and health. Podman
doesn't support Docker's plugins, so its containers join a preconfigured network namespace instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from aiodocker import Docker
from aiodocker.networks import DockerNetwork

from swarm.worker.core.network.facts import router_mark
from swarm.worker.drivers.docker.engine_networks import remove_if_unused
from swarm.worker.drivers.docker.errors import engine_errors
from swarm.worker.drivers.docker.network_driver import NetworkDriver, endpoint_config, listener_pid
from swarm.worker.drivers.docker.podman import is_podman
from swarm.worker.network.kernel.namespace import NAMESPACES
from swarm.worker.network.task_namespaces import TaskNamespaces
from swarm.worker.runtime.driver import Identity, RuntimeFailed, TaskLinks, TaskNetwork, TaskRun

# Network cleanup has a timeout so that the agent can exit even if Docker hangs.
CLOSE_TIMEOUT_S = 3.0


class DockerNetworks:
    """Connects containers to the node's router. Docker client errors propagate to the caller."""

    def __init__(self, docker: Callable[[], Docker], identity: Identity, directory: Path) -> None:
        self._docker = docker
        self._mark = router_mark(identity.cluster_id, identity.node_id)
        self._namespaces = TaskNamespaces(identity)
        self._driver = NetworkDriver(f"swarm-{self._mark}", directory, self._namespaces)
        # Track each task's networks so that they aren't removed before its container is created.
        self._names_by_task: dict[str, list[str]] = {}
        self._changing = asyncio.Lock()

    async def use_router(self, links: TaskLinks, engine_url: str) -> str:
        """Set up overlay networking, and return "" on success or the reason for failure."""
        on_podman = await is_podman(self._docker())
        pid = listener_pid(engine_url.removeprefix("unix://"))
        if not pid:
            return f"Docker at {engine_url} doesn't run directly on this machine"
        self._driver.links = links
        if not on_podman:
            await self._driver.serve()
        needed = NAMESPACES if on_podman else self._driver.socket_path
        if not _is_visible_to(pid, needed):
            await self._driver.close()
            return f"Docker can't see {needed}, as happens when it runs without root"
        return ""

    async def replace_dead_agent(self) -> None:
        """Take over the network plugin if the agent that was running it has died.

        Without the plugin, Docker takes 46 seconds to stop a container.
        """
        if not self._driver.is_serving and self._driver.is_abandoned():
            await self._driver.serve()

    async def create_networks(self, run: TaskRun, config: dict[str, Any]) -> None:
        """Create a task's networks, and add the first one to its container's `config`."""
        if not run.networks:
            return
        if not self._driver.is_serving:
            if not self._namespaces.path_of(run.task_id).exists():
                await self._namespaces.create(run.task_id)
            config["HostConfig"]["NetworkMode"] = f"ns:{self._namespaces.path_of(run.task_id)}"
            return
        names = self._names_by_task[run.task_id] = [self._name_of(run, n) for n in run.networks]
        async with self._changing:
            for name in set(names) - await self._list_networks():
                # The "null" IPAM driver lets our network plugin assign the IP addresses.
                settings = {"Driver": self._driver.name, "IPAM": {"Driver": "null"}}
                await self._docker().networks.create(
                    {"Name": name, "CheckDuplicate": True, **settings}
                )
        config["HostConfig"]["NetworkMode"] = names[0]
        first = endpoint_config(run.task_id, run.networks[0])
        config["NetworkingConfig"] = {"EndpointsConfig": {names[0]: first}}

    async def connect_container(self, run: TaskRun, container_id: str) -> None:
        """Attach a newly created container to the rest of its task's networks."""
        if run.networks and not self._driver.is_serving:
            # The namespace is recreated, because a crashed agent may have left it half configured.
            await self._namespaces.create(run.task_id)
            await self._namespaces.connect(run.task_id, run.networks, self._driver.links)
            return
        # Before API 1.44, Docker accepts only one network when it creates a container.
        for network in run.networks[1:]:
            await DockerNetwork(self._docker(), self._name_of(run, network)).connect(
                {"Container": container_id, "EndpointConfig": endpoint_config(run.task_id, network)}
            )

    async def release_task(self, task_id: str) -> None:
        """Delete a removed task's network links, and any Docker networks that are now unused."""
        self._names_by_task.pop(task_id, None)
        await self._namespaces.remove(task_id)
        if self._driver.is_serving:
            # If Docker crashes while starting a container, it leaks the network endpoints.
            await self._driver.delete_endpoints(task_id)
            await self._remove_unused()

    async def close(self) -> None:
        """Remove the networks that no container uses, and stop serving the network plugin."""
        if self._driver.is_serving:
            self._names_by_task.clear()
            with suppress(RuntimeFailed):
                async with engine_errors("remove networks"), asyncio.timeout(CLOSE_TIMEOUT_S):
                    await self._remove_unused()
        await self._driver.close()

    async def _remove_unused(self) -> None:
        async with self._changing:
            for name in (await self._list_networks()).difference(*self._names_by_task.values()):
                await remove_if_unused(self._docker(), name)

    async def _list_networks(self) -> set[str]:
        found = await self._docker().networks.list(filters={"driver": [self._driver.name]})
        return {network["Name"] for network in found}

    def _name_of(self, run: TaskRun, network: TaskNetwork) -> str:
        service_name = run.name.rsplit(".", 2)[0]
        return f"{network.name}.{service_name}.{self._mark}"


def _is_visible_to(pid: int, path: Path) -> bool:
    """Return True if another process sees the same file at `path` as this process."""
    try:
        return path.samefile(f"/proc/{pid}/root{path}")
    except OSError:
        return False
