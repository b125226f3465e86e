"""TCP connections to a port inside a task, for `swarmctl port-forward` and for a domain's port."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncGenerator
from contextlib import closing, suppress
from pathlib import Path

from swarm.host.sockets.relay import connect_socket, reset
from swarm.model.limits import VISIT_TIMEOUT_S
from swarm.model.services.sites import VISIT_USER_AGENT, Page
from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import DOCKER_DNS_ADDRESS
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.network.kernel.open_requests import list_listeners
from swarm.worker.runtime.driver import LOOPBACK, Endpoint, LogLine, Port, RuntimeFailed, Started

_CONNECT_TIMEOUT_S = 10.0  # Inside a task, only a full backlog makes a connection wait.
_CHECK_TIMEOUT_S = 1.0  # The check is repeated anyway.
_ANY_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104
_READ_BYTES = 256 << 10
# Interim answers, such as "103 Early Hints", may come before the status.
_FINAL_STATUS = re.compile(rb"^HTTP/1\.[01] ([2-9][0-9]{2})", re.MULTILINE)
_HEAD_BYTES_MAX = 16 << 10  # A task isn't trusted, and may send without end.


async def connect_to_task(task: Started, port: int) -> TaskConnection:
    """Connect to a port as a process in the task would. Raise RuntimeFailed if that fails."""
    return TaskConnection(await open_socket_to_task(task, port))


async def open_socket_to_task(task: Started, port: int) -> socket.socket:
    """Return a socket that is connected to a task's port. Raise RuntimeFailed if that fails."""
    if not task.pid:
        # Without a process, an empty `netns` doesn't mean that the task uses the node's network.
        raise RuntimeFailed("The task has ended.")
    netns = task.netns
    if not netns and Port(port) in task.endpoints:
        endpoints = [task.endpoints[Port(port)]]
    else:
        endpoints = [Endpoint(host, port) for host in (LOOPBACK, "::1", task.address) if host]
    try:
        _create_socket(netns, LOOPBACK).close()
    except PermissionError:
        # An agent without root can't enter a container's network, but may reach its address.
        netns, endpoints = "", [Endpoint(task.address, port)] if task.address else []
    except OSError:
        raise RuntimeFailed("The task has ended.") from None
    for host, number in endpoints:
        try:
            sock = _create_socket(netns, host)
            return await connect_socket(sock, host, number, _CONNECT_TIMEOUT_S)
        except TimeoutError:
            raise RuntimeFailed(f"The task's port {port} doesn't accept the connection.") from None
        except OSError:
            continue
    raise RuntimeFailed(f"Nothing listens on port {port} in the task.")


async def check_ports(effect: effects.CheckPorts) -> events.PortsChecked:
    """Find out which of the ports accept a connection. If one doesn't, list the task's servers."""
    listening = await _list_servers(effect.pid) if effect.is_quiet else []
    listed = {port for host, port in listening if host in (*_ANY_ADDRESSES, *effect.addresses)}
    accepting = [port for port in effect.ports if port in listed]
    status_by_port: dict[int, int] = {}
    # The list may be incomplete, and the task's own firewall may redirect a port.
    for port in (port for port in effect.ports if port not in listed):
        for address in effect.addresses:
            with suppress(OSError):
                sock = _create_socket(f"/proc/{effect.pid}/ns/net", address)
                with await connect_socket(sock, address, port, _CHECK_TIMEOUT_S):
                    accepting.append(port)
                    if page := effect.page_by_port.get(port):
                        status_by_port[port] = await request_status(sock, page)
                break
    if len(accepting) < len(effect.ports) and not effect.is_quiet:
        listening = await _list_servers(effect.pid)
    return events.PortsChecked(effect.task_id, accepting, listening, status_by_port)


async def _list_servers(pid: int) -> list[tuple[str, int]]:
    found = await asyncio.to_thread(list_listeners, pid)
    return [(host, port) for host, port in found if host != DOCKER_DNS_ADDRESS]


async def request_status(sock: socket.socket, page: Page) -> int:
    """Ask for a page as the proxy would. Return the HTTP status, or 0 if none arrives in time."""
    request = (
        f"GET {page.path} HTTP/1.1\r\nHost: {page.host}\r\nUser-Agent: {VISIT_USER_AGENT}\r\n"
        "Accept: */*\r\nX-Forwarded-Proto: https\r\nConnection: close\r\n\r\n"
    )
    loop, answer = asyncio.get_running_loop(), b""
    with suppress(OSError):  # This includes the timeout.
        async with asyncio.timeout(VISIT_TIMEOUT_S):
            await loop.sock_sendall(sock, request.encode())
            while not (found := _FINAL_STATUS.search(answer)) and len(answer) < _HEAD_BYTES_MAX:
                if not (data := await loop.sock_recv(sock, _HEAD_BYTES_MAX)):
                    break
                answer += data
            return int(found[1]) if found else 0
    return 0


def _create_socket(netns: str, host: str) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if not netns:
        return socket.socket(family)
    with closing(Namespace(Path(netns))) as namespace, namespace.entered():
        return socket.socket(family)


class TaskConnection:
    """Gives a connected socket the methods of `driver.Stdio`."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sock = sock
        self._loop = asyncio.get_running_loop()
        self._input_ended = asyncio.Event()
        self._is_broken = False

    async def output(self) -> AsyncGenerator[LogLine]:
        try:
            while data := await self._loop.sock_recv(self._sock, _READ_BYTES):
                yield LogLine("stdout", 0, data)
        except OSError:
            self._mark_broken()
        self._check_unbroken()

    async def write(self, data: bytes) -> None:
        try:
            await self._loop.sock_sendall(self._sock, data)
        except OSError:
            self._mark_broken()

    async def close_stdin(self) -> None:
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)
        self._input_ended.set()

    async def resize(self, rows: int, columns: int) -> None:
        """Do nothing, because a connection has no terminal."""

    async def wait_for_input_end(self) -> None:
        """Wait until the client has sent everything. Raise RuntimeFailed if a part was lost."""
        await self._input_ended.wait()
        self._check_unbroken()

    async def close(self) -> None:
        if self._input_ended.is_set():
            self._sock.close()
        else:
            # The task must not take an interrupted upload for a complete one.
            reset(self._sock)

    def _mark_broken(self) -> None:
        self._is_broken = True
        self._input_ended.set()

    def _check_unbroken(self) -> None:
        if self._is_broken:
            raise RuntimeFailed("The task has reset the connection.")
