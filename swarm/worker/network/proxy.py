"""The ingress proxy, which forwards published ports to running tasks if the kernel doesn't.

It serves clients on loopback, IPv6 clients, nodes without a router, and services whose tasks
lack an address. Tasks see the proxy's address, unless their service asks for the PROXY protocol.

Tasks are picked round-robin. If a task is unreachable, the next is tried before any data is sent.
If none is reachable, the client waits briefly in case one is starting. A UDP client keeps its task
while traffic flows (swarm/host/sockets/datagrams.py).
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from functools import partial
from weakref import WeakKeyDictionary

from swarm.host.sockets.datagrams import DatagramRelay
from swarm.host.sockets.listener import Listener
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.network.dialer import Dialer
from swarm.worker.network.ingress import Backend, IngressTable, Paths, Via
from swarm.worker.network.task_ports import TaskPorts, connect_to_forwarder

CONNECT_TIMEOUT_S = 1.0
WAIT_FOR_TASK_S = 2.0
RETRY_S = 0.1
# Limits the total time spent connecting. On a partitioned node, a client would otherwise wait for
# every task to time out in turn.
GIVE_UP_S = 10.0


class IngressProxy:
    """Forwards traffic from the node's published ports to running tasks."""

    def __init__(self, dialer: Dialer, task_ports: TaskPorts) -> None:
        self._dialer = dialer
        self._task_ports = task_ports
        self._table = IngressTable()
        self._listeners: dict[Published, Listener | DatagramRelay] = {}
        self._service_id_by_port: dict[Published, str] = {}
        self._routed_task_id_by_socket = WeakKeyDictionary[socket.socket, str]()

    def update_routes(self, paths: Paths, changes: RouteChanges) -> None:
        self._table.set_paths(paths)
        for published in self._table.apply_changes(changes):
            listener, service_id = self._listeners.get(published), self._table.service_id(published)
            is_taken_over = self._service_id_by_port.get(published) != service_id
            if isinstance(listener, DatagramRelay) and is_taken_over:
                # The UDP port now belongs to another service, so close the old service's flows.
                listener.close_flows()
                self._service_id_by_port[published] = service_id
        if removed_ids := {key for key, row in changes.backends.items() if row is None}:
            self._end_connections(removed_ids)

    def _end_connections(self, task_ids: set[str]) -> None:
        """End the connections to tasks without a route. A silenced task couldn't close them."""
        for sock, task_id in list(self._routed_task_id_by_socket.items()):
            if task_id in task_ids:
                # A slow client still gets the bytes that have arrived.
                with suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)

    def serve_port(self, published: Published, sock: socket.socket) -> None:
        self._service_id_by_port[published] = self._table.service_id(published)
        if published.is_udp:
            self._listeners[published] = DatagramRelay(
                sock,
                lambda now: next(self._table.candidates(published, now), None),
                self._table.failed,
                self._create_udp_socket,
                lambda backend: self._table.is_replaced(published, backend),
            )
        else:
            forward = partial(self._forward_client, published)
            self._listeners[published] = self._task_ports.listen(sock, forward)

    def release_port(self, published: Published) -> None:
        self._listeners.pop(published).close()
        del self._service_id_by_port[published]

    def close(self) -> None:
        for published in list(self._listeners):
            self.release_port(published)

    async def _forward_client(self, published: Published, client: socket.socket) -> None:
        with suppress(OSError):
            backend, sock = await self._connect_first(published, _format_proxy_header(client))
            if backend.via is Via.ROUTER:
                self._routed_task_id_by_socket[sock] = backend.task_id
            await self._task_ports.relay(backend.task_id, client, sock)

    async def _connect_first(
        self, published: Published, proxy_header: bytes
    ) -> tuple[Backend, socket.socket]:
        """Connect to the first reachable task, retrying briefly in case one is being replaced."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        while True:
            for backend in self._table.candidates(published, loop.time()):
                try:
                    sock = await self._connect(backend)
                    if backend.uses_proxy_protocol:
                        sock.sendall(proxy_header)  # A new socket's buffer has room for it.
                except OSError:
                    self._table.failed(backend, loop.time())
                    if loop.time() >= began + GIVE_UP_S:
                        raise
                    continue
                self._table.worked(backend)
                return backend, sock
            if loop.time() >= began + WAIT_FOR_TASK_S:
                raise TimeoutError
            await asyncio.sleep(RETRY_S)

    async def _connect(self, backend: Backend) -> socket.socket:
        if backend.via is Via.ROUTER:
            return await self._dialer.connect(
                backend.host, backend.port, CONNECT_TIMEOUT_S, in_router=True
            )
        if self._task_ports.is_here(backend.task_id):
            return await self._task_ports.connect(
                backend.task_id, backend.target_port, CONNECT_TIMEOUT_S
            )
        return await connect_to_forwarder(backend.host, backend.port, CONNECT_TIMEOUT_S)

    def _create_udp_socket(self, backend: Backend) -> socket.socket:
        in_router = backend.via is Via.ROUTER
        return self._dialer.create_socket(backend.host, socket.SOCK_DGRAM, in_router=in_router)


def _format_proxy_header(client: socket.socket) -> bytes:
    """Return the line that names a client. Source: HAProxy's "The PROXY protocol", section 2.1."""
    (source, source_port, *_), (target, port, *_) = client.getpeername(), client.getsockname()
    # A socket for both families shows an IPv4 address as ::ffff:192.0.2.1.
    source, target = (
        host.rpartition(":")[2] if "." in host else host.partition("%")[0]
        for host in (source, target)
    )
    family = "TCP6" if ":" in source else "TCP4"
    return f"PROXY {family} {source} {target} {source_port} {port}\r\n".encode()
