"""Sets up a container's networking in "overlay", "host" or "none" mode."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from swarm.model.networks.networks import HOST
from swarm.worker.drivers.oci.container import capabilities_of
from swarm.worker.network.task_namespaces import TaskNamespaces
from swarm.worker.runtime.driver import LOOPBACK, Identity, TaskLinks, TaskRun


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

    def __init__(self, identity: Identity) -> None:
        self.links: TaskLinks | None = None
        self._namespaces = TaskNamespaces(identity)
        self._may_configure = "NET_ADMIN" in capabilities_of(Path("/proc/self/status").read_text())

    async def attach(self, run: TaskRun) -> ContainerNetwork:
        """Set up networking for a task's container, or raise RuntimeFailed.

        A task without networks gets only loopback, unless it is on the network "host".
        """
        if run.predefined_network == HOST:
            return ContainerNetwork()
        await self._namespaces.create(run.task_id)
        if run.networks or self._may_configure:
            await self._namespaces.connect(run.task_id, run.networks, self.links)
        machine = self.links.machine_address if self.links else LOOPBACK
        return ContainerNetwork(str(self._namespaces.path_of(run.task_id)), run.address, machine)

    async def detach(self, task_id: str) -> None:
        """Remove the task's network namespace and links, if they exist."""
        await self._namespaces.remove(task_id)
