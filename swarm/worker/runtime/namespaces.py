"""Preconfigured network namespaces for runc and Podman containers to join."""

from __future__ import annotations

import asyncio
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from swarm.worker.core.network.facts import DOCKER_DNS_ADDRESS, link_device, router_mark
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.runtime.port import Identity, RuntimeFailed, TaskLinks, TaskNetwork

NETNS_DIRECTORY = Path("/run/netns")
# A task's interfaces are put into this device group, so that one command can delete them all.
LINK_GROUP = 77


class TaskNamespaces:
    """Creates each task's network namespace and connects it to the node's router."""

    def __init__(self, identity: Identity) -> None:
        self._mark = router_mark(identity.cluster_id, identity.node_id)

    def path_of(self, task_id: str) -> Path:
        return NETNS_DIRECTORY / f"task-{self._mark}-{task_id}"

    async def create(self, task_id: str) -> None:
        """Create an empty network namespace for the task, replacing any stale one."""
        await self.remove(task_id)
        await run_ip([f"netns add {self.path_of(task_id).name}"])

    async def connect(
        self, task_id: str, networks: Sequence[TaskNetwork], links: TaskLinks | None
    ) -> None:
        """Bring up loopback and an interface for each network, or raise RuntimeFailed."""
        path = self.path_of(task_id)
        commands = ["link set lo up"]
        for number, network in enumerate(networks):
            interface = f"eth{number}"
            await create_link(links, task_id, network, interface, str(path))
            commands.append(f"addr add {network.address} dev {interface}")
            commands.append(f"link set {interface} group {LINK_GROUP} up")
            if network.primary:
                via_router = f"via {network.gateway} dev {interface}"
                commands.append(f"route add default {via_router}")
                commands.append(f"route add {DOCKER_DNS_ADDRESS} {via_router} table local")
                _allow_loopback_routes(path, interface)
        await run_ip(commands, "-n", path.name)

    async def remove(self, task_id: str) -> None:
        """Remove the task's namespace and its links, if they exist."""
        path = self.path_of(task_id)
        if not path.exists():
            return
        # Delete the interfaces first, because lingering TCP connections can keep a deleted
        # namespace alive for minutes. Ignore the error if there are no interfaces.
        with suppress(RuntimeFailed):
            await run_ip([f"link del group {LINK_GROUP}"], "-n", path.name)
        await run_ip([f"netns del {path.name}"])


def _allow_loopback_routes(path: Path, interface: str) -> None:
    """Let an interface carry packets for a loopback address, or raise RuntimeFailed."""
    try:
        with closing(Namespace(path)) as namespace:
            namespace.set_sysctls({f"ipv4/conf/{interface}/route_localnet": 1})
    except OSError as error:
        raise RuntimeFailed(f"cannot configure the task's network: {error}") from None


async def create_link(
    links: TaskLinks | None, task_id: str, network: TaskNetwork, interface: str, netns: str
) -> None:
    """Create a veth pair between the node's router and `netns`, or raise RuntimeFailed."""
    failure = f"cannot connect the task to network {network.name}"
    if links is None:
        raise RuntimeFailed(f"{failure}: this node has no router")
    try:
        await links.create_link(link_device(task_id, network.network_id), network, interface, netns)
    except OSError as error:
        raise RuntimeFailed(f"{failure}: {error}") from None


async def run_ip(commands: list[str], *options: str) -> None:
    try:
        process = await asyncio.create_subprocess_exec(
            "ip", *options, "-batch", "-", stdin=PIPE, stdout=DEVNULL, stderr=PIPE
        )
    except FileNotFoundError:
        raise RuntimeFailed("ip is not installed. Install iproute2.") from None
    _, err = await process.communicate("".join(f"{line}\n" for line in commands).encode())
    if process.returncode != 0:
        said = " ".join(err.decode(errors="replace").split())
        raise RuntimeFailed(f"ip: {said or process.returncode}")
