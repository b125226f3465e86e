"""Service discovery, which lets the services of a stack reach each other by name.

A container resolves a name to a virtual address and connects to it. The kernel redirects the
connection to this proxy, which looks up the original destination and forwards to that port of a
running task.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import struct
from collections.abc import Callable, Sequence
from functools import partial

from swarm import api
from swarm.daemon.sockets.listener import Listener, bind
from swarm.daemon.sockets.relay import reset
from swarm.model.stacks import NAMES_NETWORK
from swarm.worker.network.forwarding import CONNECT_TIMEOUT_S, connect_to_node, forward
from swarm.worker.network.names import NameTable, TaskRoute
from swarm.worker.network.redirect import Redirect, RedirectError
from swarm.worker.network.task_ports import TaskPorts, any_port_greeting
from swarm.worker.uninterrupted import uninterrupted

_SO_ORIGINAL_DST = 80  # Defined in linux/netfilter_ipv4.h.
_SOCKADDR_IN = struct.Struct("!2xH4s8x")
_NETWORK = ipaddress.IPv4Network(NAMES_NETWORK)
LOOK_AGAIN_S = 10.0
_ALL = "0.0.0.0"  # noqa: S104 - what was not redirected here is refused


class StackNames:
    """Runs the DNS server and proxy for service names. `update` may be called before `start`."""

    def __init__(self, redirect: Redirect, warn: Callable[[str], None]) -> None:
        # Imported lazily, because nodes that run plain processes don't need the DNS library.
        from swarm.worker.network.dns_server import DnsServer

        self._redirect = redirect
        self._warn = warn
        self._table = NameTable()
        self._dns = DnsServer(self._table)
        self._ports: TaskPorts | None = None
        self._listener: Listener | None = None
        self._serving: set[asyncio.Task[None]] = set()
        self._addresses: dict[str, str] = {}
        self._restoring: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the DNS server and the proxy, and install the redirect rules.

        On failure, clean up and raise RedirectError or OSError.
        """
        try:
            await self._dns.start(_ALL)
            self._listener = Listener(bind(_ALL, 0), self._accepted)
            await self._redirect.install(self._listener.port, self._dns.port)
        except (RedirectError, OSError):
            await self._stop_listening()
            raise
        self._restoring = asyncio.create_task(self._restore_rules())

    @property
    def ports(self) -> tuple[int, ...]:
        """The ports on which the DNS server and the proxy receive redirected traffic."""
        return (self._dns.port, self._listener.port) if self._listener is not None else ()

    def serve_with(self, ports: TaskPorts) -> None:
        """Set the TaskPorts through which tasks on this node are reached directly."""
        self._ports = ports

    def update(self, services: Sequence[api.IngressService]) -> None:
        self._table.update(services)

    async def task_started(
        self, task_id: str, address: str, nameservers: Sequence[str] = ()
    ) -> None:
        """Start redirecting a task's traffic. `nameservers` are its configured DNS servers."""
        if not address or self._addresses.get(task_id) == address:
            return
        self._addresses[task_id] = address
        # Replace the DNS servers of any earlier container that had the same IP address.
        self._dns.servers_of[address] = nameservers
        try:
            await self._redirect.add(address)
        except RedirectError as error:
            self._warn(f"Task {task_id} may not find other services by name: {error}")

    async def task_removed(self, task_id: str) -> None:
        address = self._addresses.pop(task_id, "")
        if address and address not in self._addresses.values():
            self._dns.servers_of.pop(address, None)
            try:
                await self._redirect.remove(address)
            except RedirectError as error:
                self._warn(f"A firewall rule of task {task_id} can't be removed: {error}")

    async def _restore_rules(self) -> None:
        while True:
            await asyncio.sleep(LOOK_AGAIN_S)
            try:
                if await uninterrupted(self._redirect.restore_table()):
                    self._warn(
                        "This node's firewall was reloaded. The rules for service names were "
                        "added again."
                    )
            except RedirectError:
                continue  # nft may be missing briefly, for example during a package upgrade.

    async def close(self) -> None:
        if self._restoring is not None:
            self._restoring.cancel()
            await asyncio.gather(self._restoring, return_exceptions=True)
        try:
            await self._redirect.uninstall()
        except RedirectError as error:
            self._warn(f"The firewall rules for service names can't be removed: {error}")
        await self._stop_listening()

    async def _stop_listening(self) -> None:
        if self._listener is not None:
            self._listener.close()
        await self._dns.close()
        for task in list(self._serving):
            task.cancel()
        await asyncio.gather(*self._serving, return_exceptions=True)

    def _accepted(self, client: socket.socket) -> None:
        destination = _original_destination(client)
        if destination is None or self._ports is None:
            reset(client)
            return
        address, port = destination
        candidates = partial(self._table.reaches, address)
        connect_to = partial(self._connect, self._ports, port)
        task = asyncio.create_task(
            forward(client, self._ports, self._table, candidates, connect_to)
        )
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

    async def _connect(self, ports: TaskPorts, port: int, reach: TaskRoute) -> socket.socket:
        if ports.is_here(reach.task_id):
            return await ports.connect_any(reach.task_id, port, CONNECT_TIMEOUT_S)
        return await connect_to_node(reach.host, reach.port, any_port_greeting(reach.key, port))


def _original_destination(client: socket.socket) -> tuple[str, int] | None:
    """Return a redirected connection's original address and port, or None if not virtual."""
    try:
        raw = client.getsockopt(socket.SOL_IP, _SO_ORIGINAL_DST, _SOCKADDR_IN.size)
    except OSError:
        return None
    port, packed = _SOCKADDR_IN.unpack(raw)
    address = ipaddress.IPv4Address(packed)
    return (str(address), port) if address in _NETWORK else None
