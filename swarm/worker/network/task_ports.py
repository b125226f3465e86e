"""Listeners through which other nodes and host-mode clients reach this node's tasks.

Each published target port of a task gets a listener on a free port, which is reported as its
endpoint. The listener sends one byte (`READY`) once it has connected to the task, and only then
does a proxy send data. A failed connection has therefore carried no data and can be retried on
another task. Host-mode clients and UDP traffic skip this handshake.
"""

from __future__ import annotations

import asyncio
import errno
import hmac
import secrets
import socket
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.daemon.sockets.datagrams import DatagramRelay, bind_datagrams
from swarm.daemon.sockets.listener import Listener, bind
from swarm.daemon.sockets.relay import Relay, connect, reset
from swarm.worker.core.effects import ANY_PORT, TaskPort
from swarm.worker.core.run import protocol_number
from swarm.worker.network.port_holder import holder_of
from swarm.worker.runtime.port import Endpoint

READY = b"+"
KEY_BYTES = 16
_PORT = struct.Struct("!H")
CONNECT_TIMEOUT_S = 3.0
DRAIN_CHECK_S = 0.05


def any_port_greeting(key: bytes, port: int) -> bytes:
    """Build the handshake that authenticates a proxy and selects the task's port."""
    return key + _PORT.pack(port)


class PortError(Exception):
    """A task's port can't be bound. The message names the port and the process using it."""


@dataclass(slots=True)
class _Task:
    listeners: list[Listener] = field(default_factory=list[Listener])
    endpoints: dict[int, Endpoint] = field(default_factory=dict[int, Endpoint])
    datagrams: list[DatagramRelay] = field(default_factory=list[DatagramRelay])
    connecting: int = 0
    relays: set[Relay] = field(default_factory=set[Relay])
    leaving: bool = False
    # The task's IP address, and the key that other nodes need to reach any of its ports.
    address: str = ""
    key: bytes = b""

    @property
    def is_busy(self) -> bool:
        return self.connecting > 0 or any(relay.is_busy for relay in self.relays)

    async def connect(self, endpoint: Endpoint | None, timeout_s: float) -> socket.socket:
        if endpoint is None or self.leaving:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the task is not in the rotation")
        self.connecting += 1
        try:
            return await connect(*endpoint, timeout_s)
        finally:
            self.connecting -= 1

    def close_datagrams(self) -> None:
        for relay in self.datagrams:
            relay.close()
        self.datagrams.clear()


class TaskPorts:
    """Manages task listeners, binding `listen_host` and reporting `advertise_host`."""

    def __init__(self, listen_host: str, advertise_host: str, warn: Callable[[str], None]) -> None:
        self._listen_host = listen_host
        self._advertise_host = advertise_host
        self._warn = warn
        self._tasks: dict[str, _Task] = {}
        self._running: set[asyncio.Task[None]] = set()

    async def open(self, task_id: str, ports: Sequence[TaskPort]) -> list[api.PortEndpoint]:
        """Listen on all of a task's ports. If one fails, close the rest and raise PortError."""
        task = self._tasks[task_id] = _Task()
        reported: list[api.PortEndpoint] = []
        try:
            for port in ports:
                if port.port.protocol == "udp":
                    relay = await self._listen_udp(port)
                    task.datagrams.append(relay)
                    if port.host_port is None:
                        reported.append(self._endpoint_of(task, port, relay.port))
                    continue
                if port.port == ANY_PORT:
                    task.address, task.key = port.endpoint.host, secrets.token_bytes(KEY_BYTES)
                listener = await self._listen_tcp(task, port)
                task.listeners.append(listener)
                task.endpoints[port.port.target] = port.endpoint
                if port.host_port is None:
                    reported.append(self._endpoint_of(task, port, listener.port))
        except BaseException:
            self._close_listeners(task)
            task.close_datagrams()
            del self._tasks[task_id]
            raise
        return reported

    async def connect(self, task_id: str, target_port: int, timeout_s: float) -> socket.socket:
        """Connect to a local task. Raise OSError if it is unreachable or being drained."""
        task = self._tasks[task_id]
        return await task.connect(task.endpoints.get(target_port), timeout_s)

    async def connect_any(self, task_id: str, port: int, timeout_s: float) -> socket.socket:
        """Connect to any port of a local task, whether or not it is published."""
        task = self._tasks[task_id]
        return await task.connect(Endpoint(task.address, port) if task.address else None, timeout_s)

    def is_here(self, task_id: str) -> bool:
        return task_id in self._tasks

    def relay_for(self, task_id: str) -> Relay:
        """Return a relay that is tracked as one of the task's open connections."""
        task = self._tasks.get(task_id)
        if task is None:
            return Relay(lambda _: None)
        relay = Relay(task.relays.discard)
        task.relays.add(relay)
        return relay

    async def close(self, task_id: str, drain_s: float, *, cut: bool) -> None:
        """Stop accepting connections and wait up to `drain_s` seconds for busy ones to finish."""
        task = self._tasks.get(task_id)
        if task is None:
            return
        task.leaving = True
        self._close_listeners(task)
        if cut:
            # The task no longer answers, and its replacement may need the port.
            task.close_datagrams()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + drain_s
        while task.is_busy and loop.time() < deadline:  # noqa: ASYNC110 - it changes with time
            await asyncio.sleep(DRAIN_CHECK_S)
        if cut:
            self._tasks.pop(task_id, None)
            for relay in list(task.relays):
                if relay.awaits_answer:
                    relay.abort()
                else:
                    relay.close()

    async def close_all(self) -> None:
        """Close all listeners and abort all connections when the agent shuts down."""
        for task in self._tasks.values():
            self._close_listeners(task)
            task.close_datagrams()
            for relay in list(task.relays):
                relay.abort()
        self._tasks.clear()
        for running in list(self._running):
            running.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)

    async def _listen_tcp(self, task: _Task, port: TaskPort) -> Listener:
        def on_accept(client: socket.socket) -> None:
            running = asyncio.create_task(self._serve_client(task, port, client))
            self._running.add(running)
            running.add_done_callback(self._running.discard)

        return Listener(await self._bind_port(port), on_accept)

    async def _listen_udp(self, port: TaskPort) -> DatagramRelay:
        """Relay UDP to a task. Each node's proxy opens a separate flow for each of its clients."""
        return DatagramRelay(
            await self._bind_port(port), lambda _: port.endpoint, lambda _, __: None
        )

    async def _bind_port(self, port: TaskPort) -> socket.socket:
        bind_port = bind_datagrams if port.port.protocol == "udp" else bind
        wanted = port.host_port if port.host_port is not None else port.preferred
        try:
            return bind_port(self._listen_host, wanted)
        except OSError as error:
            if port.host_port is None and wanted:
                return bind_port(self._listen_host, 0)
            shown = f"{wanted}/{port.port.protocol}"
            raise PortError(await self._bind_error(wanted, shown, error)) from None

    async def _bind_error(self, port: int, shown: str, error: OSError) -> str:
        if error.errno != errno.EADDRINUSE:
            return f"cannot listen on port {shown} of this node: {error.strerror}"
        holder = await asyncio.to_thread(holder_of, port, udp=shown.endswith("udp"))
        return (
            f"Port {shown} of this node is used by {holder}. Stop that program, or publish "
            "another port."
        )

    def _endpoint_of(self, task: _Task, port: TaskPort, listening_on: int) -> api.PortEndpoint:
        return api.PortEndpoint(
            target_port=port.port.target,
            protocol=protocol_number(port.port),
            host=self._advertise_host,
            port=listening_on,
            key=task.key if port.port == ANY_PORT else b"",
        )

    async def _serve_client(self, task: _Task, port: TaskPort, client: socket.socket) -> None:
        task.connecting += 1
        try:
            host, number = port.endpoint
            if port.port == ANY_PORT:
                number = await self._read_greeting(task, client)
            backend = await connect(host, number, CONNECT_TIMEOUT_S)
            if port.host_port is None:
                client.send(READY)
            relay = Relay(task.relays.discard)
            task.relays.add(relay)
            await relay.join(client, backend)
        except OSError:
            reset(client)
        except asyncio.CancelledError:
            reset(client)
            raise
        finally:
            task.connecting -= 1

    async def _read_greeting(self, task: _Task, client: socket.socket) -> int:
        """Read the handshake and return the requested port. Raise OSError if the key is wrong."""
        loop = asyncio.get_running_loop()
        said = b""
        wanted = KEY_BYTES + _PORT.size
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            while len(said) < wanted:
                more = await loop.sock_recv(client, wanted - len(said))
                if not more:
                    raise ConnectionResetError(errno.ECONNRESET, "the caller hung up")
                said += more
        if not hmac.compare_digest(said[:KEY_BYTES], task.key):
            raise PermissionError(errno.EACCES, "the caller does not know the task's key")
        (port,) = _PORT.unpack(said[KEY_BYTES:])
        return int(port)

    def _close_listeners(self, task: _Task) -> None:
        for listener in task.listeners:
            listener.close()
        task.listeners = []
        for relay in task.datagrams:
            relay.stop_accepting()
