"""The ingress proxy: every node listens on every published port and forwards to a running task.

A user-space proxy in the agent's process. It connects each client to the next task in turn. If a
task can't be reached, the client gets another one before a single byte is sent. If no task can be
reached, the client waits a moment, because one may just be starting. Over UDP a client keeps its
task as long as the two talk (swarm/daemon/sockets/datagrams.py).

The proxy uses at most one core, which it shares with the agent. A task sees the proxy's
address, not the client's, as with Docker's routing mesh.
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
    """`task_ports` knows the tasks of this node, which are reached without a detour."""

    def __init__(
        self, listen_host: str, task_ports: TaskPorts, warn: Callable[[str], None]
    ) -> None:
        self._listen_host = listen_host
        self._task_ports = task_ports
        self._warn = warn
        self._table = IngressTable()
        self._listeners: dict[Published, Listener | DatagramRelay] = {}
        # Of the UDP ports, whose clients they have.
        self._services: dict[Published, str] = {}
        self._binding: dict[Published, asyncio.Task[None]] = {}
        self._serving: set[asyncio.Task[None]] = set()

    def update(self, services: Sequence[api.IngressService]) -> None:
        touched = self._table.update(services)
        # Each by itself: to take sets from one another is to go through all ports that there are.
        for published in touched:
            listener = self._listeners.get(published)
            if isinstance(listener, DatagramRelay):
                listener.set_targets(self._table.backends(published))
                if self._services[published] != self._table.service_id(published):
                    self._close_port(published)  # its clients would stay with the other one's tasks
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
            return  # no manager takes one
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
        """Says once who is in the way, then tries until the port is free."""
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
