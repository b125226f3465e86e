"""The ingress proxy, which forwards every published port to a running task.

It runs inside each node's agent and picks tasks round-robin. If a task is unreachable, the next is
tried before any data is sent. If none is reachable, the client waits briefly in case one is
starting. A UDP client keeps its task while traffic flows (swarm/daemon/sockets/datagrams.py).

The proxy shares one CPU core with the agent. As with Docker's routing mesh, tasks see the proxy's
address instead of the client's.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Sequence
from functools import partial

from swarm import api
from swarm.daemon.sockets.datagrams import DatagramRelay, bind_datagrams
from swarm.daemon.sockets.listener import Listener, bind
from swarm.worker.network.forwarding import CONNECT_TIMEOUT_S, connect_to_node, forward
from swarm.worker.network.ingress import Backend, IngressTable, Published
from swarm.worker.network.port_holder import holder_of
from swarm.worker.network.task_ports import TaskPorts

RETRY_BIND_S = 2.0


class IngressProxy:
    """Listens on all published ports. Local tasks are reached directly through `task_ports`."""

    def __init__(
        self, listen_host: str, task_ports: TaskPorts, warn: Callable[[str], None]
    ) -> None:
        self._listen_host = listen_host
        self._task_ports = task_ports
        self._warn = warn
        self._table = IngressTable()
        self._listeners: dict[Published, Listener | DatagramRelay] = {}
        # Maps each published UDP port to the ID of the service that it was opened for.
        self._services: dict[Published, str] = {}
        self._binding: dict[Published, asyncio.Task[None]] = {}
        self._serving: set[asyncio.Task[None]] = set()

    def update(self, services: Sequence[api.IngressService]) -> None:
        touched = self._table.update(services)
        # Look only at the ports that changed, because there may be thousands of others.
        for published in touched:
            listener = self._listeners.get(published)
            if isinstance(listener, DatagramRelay):
                listener.set_targets(self._table.backends(published))
                if self._services[published] != self._table.service_id(published):
                    # The UDP port now belongs to another service, so drop its existing clients.
                    self._close_port(published)
            if published not in self._table.published:
                self._close_port(published)
            elif published not in self._listeners and published not in self._binding:
                self._open_port(published)

    async def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()
        self._listeners.clear()
        running = [*self._serving, *self._binding.values()]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    def _close_port(self, published: Published) -> None:
        if published in self._listeners:
            self._listeners.pop(published).close()
        if published in self._binding:
            self._binding.pop(published).cancel()

    def _open_port(self, published: Published) -> None:
        if published.protocol == api.PROTOCOL_SCTP:
            return  # Managers reject SCTP ports.
        try:
            self._start_listener(published)
        except OSError as error:
            self._binding[published] = asyncio.create_task(self._bind_later(published, error))

    def _start_listener(self, published: Published) -> None:
        if published.protocol == api.PROTOCOL_UDP:
            self._services[published] = self._table.service_id(published)
            self._listeners[published] = DatagramRelay(
                bind_datagrams(self._listen_host, published.port),
                lambda now: next(self._table.candidates(published, now), None),
                self._table.failed,
            )
            return

        def on_accept(client: socket.socket) -> None:
            candidates = partial(self._table.candidates, published)
            forwarding = forward(client, self._task_ports, self._table, candidates, self._connect)
            task = asyncio.create_task(forwarding)
            self._serving.add(task)
            task.add_done_callback(self._serving.discard)

        self._listeners[published] = Listener(bind(self._listen_host, published.port), on_accept)

    async def _bind_later(self, published: Published, error: OSError) -> None:
        """Warn once that a port can't be bound, then retry until it succeeds."""
        name = self._table.service_name(published)
        if error.errno == errno.EADDRINUSE:
            is_udp = published.protocol == api.PROTOCOL_UDP
            holder = await asyncio.to_thread(holder_of, published.port, udp=is_udp)
            reason = f"{holder} is using it"
        else:
            reason = str(error.strerror)
        self._warn(
            f"Service {name} can't be reached on port {published} of {self._listen_host}: "
            f"{reason}. Trying again every {RETRY_BIND_S:g} s."
        )
        while True:
            await asyncio.sleep(RETRY_BIND_S)
            try:
                self._start_listener(published)
            except OSError:
                continue
            del self._binding[published]
            self._warn(f"Service {name} can now be reached on port {published}.")
            return

    async def _connect(self, backend: Backend) -> socket.socket:
        if self._task_ports.is_here(backend.task_id):
            return await self._task_ports.connect(
                backend.task_id, backend.target_port, CONNECT_TIMEOUT_S
            )
        return await connect_to_node(backend.host, backend.port)
