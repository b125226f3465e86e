"""Preconfigured network namespaces for runc and Podman containers to join."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from swarm.host.programs import run_program
from swarm.worker.core.network.facts import DOCKER_DNS_ADDRESS, link_device, router_mark
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import (
    NAMESPACES,
    Namespace,
    create_namespace,
    remove_namespace,
)
from swarm.worker.runtime.driver import Identity, RuntimeFailed, TaskLinks, TaskNetwork

# A task's interfaces are put into this device group, so that one command can delete them all.
LINK_GROUP = 77


class TaskNamespaces:
    """Creates each task's network namespace and connects it to the node's router."""

    def __init__(self, identity: Identity) -> None:
        mark = router_mark(identity.cluster_id, identity.node_id)
        self._prefix = RouterNames(identity.cluster_id, mark).task_namespace_prefix

    def path_of(self, task_id: str) -> Path:
        return NAMESPACES / f"{self._prefix}{task_id}"

    async def create(self, task_id: str) -> None:
        """Create an empty network namespace for the task, replacing any stale one."""
        await self.remove(task_id)
        try:
            await asyncio.to_thread(create_namespace, self.path_of(task_id).name)
        except OSError as error:
            raise RuntimeFailed(f"cannot create the task's network: {error}") from None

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
        await asyncio.to_thread(_run_ip, commands, path)

    def link_to(self, task_id: str, namespace: str) -> None:
        """Give the task's usual path to a namespace that Docker owns. The DNS server needs it."""
        self.unlink(task_id)
        self.path_of(task_id).symlink_to(namespace)

    def unlink(self, task_id: str) -> None:
        """Undo `link_to`, if it was called."""
        if (path := self.path_of(task_id)).is_symlink():
            path.unlink()

    async def remove(self, task_id: str) -> None:
        """Remove the task's namespace and its links, if they exist."""
        self.unlink(task_id)
        path = self.path_of(task_id)
        if not path.exists():
            return
        # Delete the interfaces first, because lingering TCP connections can keep a deleted
        # namespace alive for minutes. Ignore the error if there are no interfaces.
        with suppress(RuntimeFailed):
            await asyncio.to_thread(_run_ip, [f"link del group {LINK_GROUP}"], path)
        try:
            await asyncio.to_thread(remove_namespace, path.name)
        except OSError as error:
            raise RuntimeFailed(f"cannot remove the task's network: {error}") from None


async def add_links(
    links: TaskLinks, task_id: str, networks: Sequence[TaskNetwork], netns: Path
) -> None:
    """Give a running task the interfaces that it lacks, or raise RuntimeFailed."""
    shown = await asyncio.to_thread(_run_ip, ["addr show"], netns)
    for network in networks:
        if f" inet {network.address} " not in shown:
            # Unlike eth1, this name can't collide with one that Docker has given.
            interface = link_device(task_id, network.network_id)
            await create_link(links, task_id, network, interface, str(netns))
            commands = [
                f"link set {interface} group {LINK_GROUP} up",
                f"addr add {network.address} dev {interface}",
            ]
            await asyncio.to_thread(_run_ip, commands, netns)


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


def _run_ip(commands: list[str], netns: Path) -> str:
    """Run commands of ip(8) in a network namespace. Return their output, or raise RuntimeFailed."""
    try:
        # This is faster than `ip -n`, which also creates a mount namespace.
        with closing(Namespace(netns)) as namespace, namespace.entered():
            return run_program("ip", "-batch", "-", stdin="".join(f"{line}\n" for line in commands))
    except OSError as error:
        raise RuntimeFailed(f"cannot configure the task's network: {error}") from None
