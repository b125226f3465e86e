"""An async interface to a node's router, the network namespace that connects its tasks.

Blocking kernel calls run in order on a dedicated thread. pyroute2 is imported lazily, because
importing it takes 0.2 s and 13 MB.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, TypeVarTuple

from swarm import api
from swarm.worker.actions import NETWORK_ACTIONS
from swarm.worker.core.network.facts import Fact, Step, router_mark
from swarm.worker.network.dns_process import kill_server
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import NAMESPACES, namespace_exists
from swarm.worker.network.kernel.watch import Watch
from swarm.worker.runtime.driver import Identity, TaskNetwork

if TYPE_CHECKING:
    from swarm.worker.network.kernel.router import KernelRouter

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

# A check of an unchanged machine takes less than a millisecond.
CHECK_PERIOD_S = 1.0

_BIT_BY_CAPABILITY = {"CAP_NET_ADMIN": 12, "CAP_SYS_ADMIN": 21}


class RouterError(OSError):
    """The kernel refused to set up or change the router."""


class RouterForbidden(RouterError):  # noqa: N818 - it reads like RuntimeRefused
    """The node can't have a router with its rights and runtime, whatever is installed."""


class Router:
    """A handle to the network namespace that routes tasks' traffic and outlives the agent.

    Methods raise RouterError on failure.
    """

    def __init__(self, identity: Identity, thread: Executor, kernel: KernelRouter) -> None:
        self._identity = identity
        self._thread = thread
        self._kernel = kernel
        self._closed = False

    @classmethod
    async def open(
        cls, identity: Identity, data_path_address: str, listen_host: str, key: bytes
    ) -> Router:
        """Create the node's router, or reopen an existing one without interrupting traffic.

        `key` is WireGuard's private key. Raise RouterError if the host lacks a feature.
        """
        thread = ThreadPoolExecutor(1, "router")
        try:
            kernel = await _run_on(
                thread, _open_kernel, identity, data_path_address, listen_host, key
            )
        except RouterError:
            thread.shutdown(wait=False)
            raise
        return cls(identity, thread, kernel)

    async def close(self) -> None:
        """Close this handle, leaving the router in place so that traffic keeps flowing."""
        if self._closed:
            return
        self._closed = True
        for watch in self._kernel.watches:
            asyncio.get_running_loop().remove_reader(watch.socket)
        await _run_on(self._thread, self._kernel.close)
        self._thread.shutdown(wait=False)

    async def remove(self) -> None:
        """Close this handle and delete the router from the host."""
        await self.close()
        await _run_on(None, remove_router, self._identity)

    @property
    def data_path(self) -> api.DataPath:
        """The current address, port, MTU and public key that other nodes use to reach this one."""
        return self._kernel.data_path

    @property
    def inner_address(self) -> str:
        """The router's address on the overlay, or "" until `configure` has been called."""
        return self._kernel.inner_address

    @property
    def machine_address(self) -> str:
        """The IP address at which tasks reach the machine that they run on."""
        return self._kernel.uplink.host_address

    @property
    def machine_device(self) -> str:
        """The name of the host's interface to the router, such as "swarm0"."""
        return self._kernel.uplink.device

    @property
    def namespace_path(self) -> str:
        return str(NAMESPACES / self.names.namespace)

    @property
    def names(self) -> RouterNames:
        return _name_router(self._identity)

    @property
    def machine_routes(self) -> Sequence[str]:
        """The subnets to which the machine had routes at the last `check_machine`."""
        return self._kernel.routes

    @property
    def firewall_fault(self) -> str:
        """The reason why the machine's firewall can't be told to let our packets pass, or ""."""
        return self._kernel.firewall_fault

    @property
    def change_fault(self) -> str:
        """The reason why the last `perform_steps` failed, or ""."""
        return self._kernel.change_fault

    async def configure(self, number: int, port: int) -> None:
        """Set the node number and UDP port used for tunnels to other nodes.

        Do nothing if `number` is 0. Existing tunnels are updated by the next call to `read_facts`.
        """
        await self._run(self._kernel.configure, number, port)

    async def check_machine(self) -> bool:
        """Repair the settings that `watch` doesn't cover. Call this every `CHECK_PERIOD_S`.

        Return True if `take_repairs` has news. The whole router should then be checked.
        """
        return await self._run(self._kernel.check_machine)

    async def take_repairs(self) -> list[str]:
        """Return a description of each setting that was repaired since the last call."""
        return await self._run(self._kernel.take_repairs)

    def watch(self, on_disturbed: Callable[[], None]) -> None:
        """Call `on_disturbed` whenever another program may have changed the router."""

        def read_reports(watch: Watch) -> None:
            if watch.read_reports():
                on_disturbed()

        for watch in self._kernel.watches:
            asyncio.get_running_loop().add_reader(watch.socket, read_reports, watch)

    async def read_facts(self) -> set[Fact]:
        """Repair the router's basic setup, then return its routes and other kernel entries."""
        return await self._run(self._kernel.read_facts)

    async def perform_steps(self, steps: Sequence[Step]) -> None:
        """Apply as many router changes as possible, then raise the first error, if any.

        Tunnel devices are created on demand. Changes to missing task interfaces are skipped, and so
        are removals of entries that no longer exist.
        """
        with NETWORK_ACTIONS["update"].measure():
            await self._run(self._kernel.perform_steps, steps)

    async def renew_links(self, end_by_link: Mapping[tuple[str, str], float]) -> None:
        """Perform the effect RenewLinks."""
        await self._run(self._kernel.renew_links, end_by_link)

    async def load_task_rules(self, task_id: str, address: str) -> None:
        """Let all of a task's networks reach its hostname's address. See `format_task_rules`."""
        await self._run(self._kernel.load_task_rules, task_id, address)

    async def create_link(self, device: str, network: TaskNetwork, peer: str, netns: str) -> None:
        """Connect a task to the router with a veth pair. See `TaskLinks.create_link`."""
        with NETWORK_ACTIONS["connect"].measure():
            await self._run(self._kernel.create_link, device, network, peer, netns)

    async def delete_link(self, device: str) -> None:
        """Delete a task's veth pair if it exists."""
        with NETWORK_ACTIONS["disconnect"].measure():
            await self._run(self._kernel.delete_link, device)

    def create_socket(self, kind: int, protocol: int = 0) -> socket.socket:
        """Return a non-blocking IPv4 socket in the router's network namespace."""
        with self._kernel.namespace.entered():
            return socket.socket(socket.AF_INET, kind | socket.SOCK_NONBLOCK, protocol)

    async def count_packets(self, address: str) -> int:
        """Return the number of packets a task has exchanged with clients since draining began."""
        return await self._run(self._kernel.count_packets, address)

    async def forget_unanswered(self, addresses: Collection[str]) -> None:
        """Delete the conntrack entries of connections that the given tasks never replied to."""
        if addresses:
            await self._run(self._kernel.forget_unanswered, frozenset(addresses))

    async def forget_unanswered_ports(self, ports: Collection[int]) -> None:
        """Make the machine route the unanswered connections to these TCP ports again."""
        if ports:
            await self._run(self._kernel.forget_unanswered_ports, frozenset(ports))

    async def forget_udp(self, addresses: Collection[str]) -> None:
        """Delete the conntrack entries of UDP flows to these tasks, so that they are rerouted."""
        if addresses:
            await self._run(self._kernel.forget_udp, frozenset(addresses))

    async def forget_udp_senders(self, addresses: Collection[str]) -> None:
        """Delete the conntrack entries of UDP flows that these tasks have started."""
        if addresses:
            await self._run(self._kernel.forget_udp_senders, frozenset(addresses))

    async def forget_udp_ports(self, ports: Collection[int]) -> None:
        """Delete the conntrack entries of published UDP ports, so that their flows are rerouted."""
        if ports:
            await self._run(self._kernel.forget_udp_ports, frozenset(ports))

    async def _run(self, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        if self._closed:
            raise RouterError("the router is closed")
        return await _run_on(self._thread, work, *arguments)


def remove_router(identity: Identity) -> None:
    """Delete a node's unused router, and end its DNS server. Raise OSError on failure."""
    names = _name_router(identity)
    kill_server(names.dns_pid_file)
    if (NAMESPACES / names.namespace).exists():
        from swarm.worker.network.kernel.router import dismantle_router

        # Use a separate thread, because pyroute2 runs its own event loop.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(dismantle_router, names).result()


def _open_kernel(
    identity: Identity, data_path_address: str, listen_host: str, key: bytes
) -> KernelRouter:
    _check_capabilities()
    from swarm.worker.network.kernel.router import KernelRouter

    names = _name_router(identity)
    may_have_tasks = namespace_exists(names.namespace)
    try:
        return KernelRouter(names, data_path_address, listen_host, key)
    except OSError:
        if not may_have_tasks:
            with suppress(OSError):
                remove_router(identity)
        raise


def _check_capabilities() -> None:
    (effective,) = re.findall(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())
    for name, bit in _BIT_BY_CAPABILITY.items():
        if not int(effective, 16) & (1 << bit):
            raise RouterForbidden(f"swarmd runs without the capability {name}. Start it as root")


def _name_router(identity: Identity) -> RouterNames:
    return RouterNames(identity.cluster_id, router_mark(identity.cluster_id, identity.node_id))


async def _run_on(
    thread: Executor | None, work: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    try:
        return await asyncio.get_running_loop().run_in_executor(thread, work, *arguments)
    except RouterError:
        raise
    except OSError as error:
        raise RouterError(str(error).removeprefix(f"[Errno {error.errno}] ")) from error
