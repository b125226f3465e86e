"""Forwards traffic from host-mode clients and the machine's other nodes to individual local tasks.

If a task has no address on a cluster network, each of its published target ports gets a listener on
a free port of loopback. The listener sends one byte (`READY`) once it has connected to the task,
and only then does a proxy send data. A failed connection has therefore carried no data and can be
retried on another task. Host-mode clients and UDP traffic skip this handshake.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from swarm.host.background import Background
from swarm.host.sockets.connection_limit import ConnectionLimit
from swarm.host.sockets.datagrams import DatagramRelay
from swarm.host.sockets.listener import Listener
from swarm.host.sockets.relay import Relay, connect, reset
from swarm.model.limits import PROXY_CONNECTIONS_MAX
from swarm.worker.core.effects import TaskPort
from swarm.worker.core.network.facts import DNS_ADDRESS, is_loopback
from swarm.worker.network.dialer import Dialer
from swarm.worker.runtime.driver import Endpoint

READY = b"+"
CONNECT_TIMEOUT_S = 3.0
DRAIN_CHECK_S = 0.05


async def connect_to_forwarder(host: str, port: int, timeout_s: float) -> socket.socket:
    """Connect to a task through another node's forwarder. Raise OSError if it is unreachable."""
    sock = await connect(host, port, timeout_s)
    try:
        async with asyncio.timeout(timeout_s):
            answer = await asyncio.get_running_loop().sock_recv(sock, len(READY))
    except BaseException:
        sock.close()
        raise
    if answer != READY:
        sock.close()
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the task can't be reached")
    return sock


@dataclass(slots=True)
class _Task:
    listeners: list[Listener] = field(default_factory=list[Listener])
    port_by_target: dict[int, TaskPort] = field(default_factory=dict[int, TaskPort])
    datagrams: list[DatagramRelay] = field(default_factory=list[DatagramRelay])
    connecting: int = 0
    relays: set[Relay] = field(default_factory=set[Relay])
    leaving: bool = False

    @property
    def is_busy(self) -> bool:
        return self.connecting > 0 or any(relay.is_busy for relay in self.relays)

    async def relay(self, client: socket.socket, backend: socket.socket) -> None:
        self.relays.add(relay := Relay())
        try:
            await relay.run(client, backend)
        finally:
            self.relays.discard(relay)

    def close_datagrams(self) -> None:
        for relay in self.datagrams:
            relay.close()
        self.datagrams.clear()


class TaskPorts:
    """Forwards connections to local tasks, and drains the connections when a task stops."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._tasks: dict[str, _Task] = {}
        self._serving = Background()
        # Strangers must not push out the machine's own clients, such as SSH tunnels.
        self._own_clients = ConnectionLimit(PROXY_CONNECTIONS_MAX)
        self._strangers = ConnectionLimit(PROXY_CONNECTIONS_MAX)

    def listen(
        self, sock: socket.socket, serve: Callable[[socket.socket], Coroutine[None, None, None]]
    ) -> Listener:
        """Serve each client of a port. All ports of the node share the limits on connections."""

        def on_accept(client: socket.socket) -> None:
            serving = self._serving.spawn(serve(client))
            # A relay has closed its client. Any other one must see an error.
            serving.add_done_callback(lambda _: reset(client))
            is_own = is_loopback(client.getsockname()[0])
            (self._own_clients if is_own else self._strangers).add(client, serving)

        return Listener(sock, on_accept)

    def serve_port(self, task_id: str, port: TaskPort, sock: socket.socket) -> None:
        """Forward incoming traffic on `sock` to a task's port."""
        task = self._tasks.setdefault(task_id, _Task())
        if port.port.protocol == "udp":
            task.datagrams.append(self._relay_udp(port, sock))
        else:
            task.listeners.append(self.listen(sock, partial(self._serve_client, task, port)))
            task.port_by_target[port.port.target] = port

    async def connect(self, task_id: str, target_port: int, timeout_s: float) -> socket.socket:
        """Connect to a local task. Raise OSError if it is unreachable or being drained."""
        task = self._tasks[task_id]
        port = task.port_by_target.get(target_port)
        if port is None or task.leaving:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the task is not in the rotation")
        return await self._dial(task, port, timeout_s)

    def is_here(self, task_id: str) -> bool:
        return task_id in self._tasks

    async def relay(self, task_id: str, client: socket.socket, backend: socket.socket) -> None:
        """Relay a connection to its end. If the task is on this node, its drain waits for that."""
        await (self._tasks.get(task_id) or _Task()).relay(client, backend)

    async def close(self, task_id: str, drain_s: float, *, cut: bool) -> None:
        """Stop accepting connections and wait up to `drain_s` seconds for busy ones to finish."""
        task = self._tasks.get(task_id)
        if task is None:
            return
        task.leaving = True
        self._close_listeners(task)
        if cut:
            # Release the exited task's UDP ports now, because its replacement may need them.
            task.close_datagrams()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + drain_s
        while task.is_busy and loop.time() < deadline:  # noqa: ASYNC110 - it changes with time
            await asyncio.sleep(DRAIN_CHECK_S)
        if cut:
            self._tasks.pop(task_id, None)
            for relay in task.relays:
                relay.close()

    async def close_all(self) -> None:
        """Close all listeners and abort all connections when the agent shuts down."""
        for task in self._tasks.values():
            self._close_listeners(task)
            task.close_datagrams()
        self._tasks.clear()
        await self._serving.cancel()

    async def _dial(self, task: _Task, port: TaskPort, timeout_s: float) -> socket.socket:
        task.connecting += 1
        try:
            # A task may trust PROXY headers from the router's overlay address, and we pass on a
            # stranger's bytes without one.
            return await self._dialer.connect(
                *port.endpoint, timeout_s, in_router=port.in_router, source=DNS_ADDRESS
            )
        finally:
            task.connecting -= 1

    def _relay_udp(self, port: TaskPort, sock: socket.socket) -> DatagramRelay:
        """Return a relay that forwards UDP datagrams from `sock` to a task."""

        def create_socket(target: Endpoint) -> socket.socket:
            return self._dialer.create_socket(
                target.host, socket.SOCK_DGRAM, in_router=port.in_router
            )

        return DatagramRelay(sock, lambda _: port.endpoint, lambda _, __: None, create_socket)

    async def _serve_client(self, task: _Task, port: TaskPort, client: socket.socket) -> None:
        with suppress(OSError), await self._dial(task, port, CONNECT_TIMEOUT_S) as backend:
            if port.host_port is None:
                client.send(READY)
            await task.relay(client, backend)

    def _close_listeners(self, task: _Task) -> None:
        for listener in task.listeners:
            listener.close()
        task.listeners = []
        for relay in task.datagrams:
            relay.stop_accepting()
