"""Sets up a container's networking in "overlay", "bridge", "host" or "none" mode."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from pathlib import Path

from swarm.model.networks import HOST, NONE
from swarm.worker.runtime.namespaces import TaskNamespaces
from swarm.worker.runtime.oci.bridge import Bridge
from swarm.worker.runtime.oci.container import capabilities_of
from swarm.worker.runtime.port import LOOPBACK, Identity, TaskLinks, TaskRun

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ContainerNetwork:
    """A container's network settings. The defaults select host networking."""

    # The path of the container's network namespace.
    netns: str = ""
    # The IP address at which the container receives connections to its published ports.
    address: str = ""
    # The host's IP address as seen from the container.
    machine_address: str = LOOPBACK


class OciNetworks:
    """Sets up and tears down container networking. `links` is None on a node without a router."""

    def __init__(self, identity: Identity, *, nat: bool) -> None:
        self.links: TaskLinks | None = None
        self.bridge = Bridge(identity, nat=nat)
        self._namespaces = TaskNamespaces(identity)
        self._may_configure = "NET_ADMIN" in capabilities_of(Path("/proc/self/status").read_text())

    async def attach(self, run: TaskRun) -> ContainerNetwork:
        """Set up networking for a task's container, or raise RuntimeFailed."""
        task_id = run.task_id
        if run.networks or run.predefined_network == NONE:
            await self._namespaces.create(task_id)
            if run.networks or self._may_configure:
                await self._namespaces.connect(task_id, run.networks, self.links)
            machine = self.links.machine_address if self.links else LOOPBACK
            return ContainerNetwork(str(self._namespaces.path_of(task_id)), run.address, machine)
        if run.predefined_network == HOST:
            return ContainerNetwork()
        if not self._may_configure:
            log.warning("%s shares the machine's network, as swarmd lacks CAP_NET_ADMIN.", run.name)
            return ContainerNetwork()
        address = await self.bridge.attach(task_id)
        return ContainerNetwork(self.bridge.netns_path(task_id), address, self.bridge.gateway)

    async def detach(self, task_id: str) -> None:
        """Remove the task's network namespace and links, if they exist."""
        await self._namespaces.remove(task_id)
        await self.bridge.detach(task_id)
