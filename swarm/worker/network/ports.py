"""Bind the sockets for published ports and pass them to the proxy process.

The agent keeps the sockets open but never reads from them. While the proxy starts or restarts,
clients wait in the listen backlog, so tasks can start without waiting for the proxy.
"""

from __future__ import annotations

import asyncio
import errno
import resource
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path

from swarm import api
from swarm.host.background import Background
from swarm.host.sockets.datagrams import bind_datagrams
from swarm.host.sockets.listener import bind
from swarm.model.limits import HANG_TIMEOUT_S, PORT_FAULTS_MAX
from swarm.model.networks.networks import LOCALHOST
from swarm.model.networks.ports import EVERY_IPV4_ADDRESS
from swarm.worker.core.effects import ClosePorts, TaskPort
from swarm.worker.core.network.facts import is_loopback
from swarm.worker.core.network.reservations import Published, Reservations
from swarm.worker.core.network.routes import RouteChanges, RouteRows
from swarm.worker.core.network.topology import is_routable
from swarm.worker.core.tasks.run import protocol_number
from swarm.worker.network.ingress import Paths, RouterLocation
from swarm.worker.network.localhost import LocalhostLock, add_localhost_ports
from swarm.worker.network.port_holder import holder_of
from swarm.worker.network.proxy_commands import (
    Command,
    Flush,
    ReleasePort,
    ServePort,
    ServeTask,
    SetRoutes,
)
from swarm.worker.network.proxy_process import ProxyProcess

RETRY_BIND_S = 2.0
REPLY_TIMEOUT_S = 2.0  # Time out so that tasks can stop even if the proxy hangs.
# After the last port is unpublished, keep the proxy running this long so connections can finish.
IDLE_EXIT_S = 60.0
# Ports may take this share of the limit on open files. Tasks and connections need the rest.
OPEN_FILES_SHARE = 7 / 8
# These errors mean that the port is served by another node, which owns the address or holds the
# localhost lock.
_SERVED_ELSEWHERE = (errno.EADDRNOTAVAIL, errno.EWOULDBLOCK)
_RESERVED = "a program was just using it, and may be restarting"

_Ports = frozenset[Published]
_Bound = list[tuple[TaskPort, socket.socket]]


class PortError(Exception):
    """A task's port can't be bound. The message names the port and the process using it."""


class NodePorts:
    """Owns the sockets of the node's published ports, and runs the proxy process on demand.

    `report_faults` receives the ingress ports that can't be bound, whenever that list changes.
    `localhost_lock` is set on the nodes of a `swarmctl local` cluster (see localhost.py).
    `report_reserved` receives `Reservations.ports` and `.unrouted` whenever they change.
    """

    def __init__(
        self,
        node_id: str,
        listen_host: str,
        advertise_host: str,
        warn: Callable[[str], None],
        report_faults: Callable[[list[api.PortFault]], None] = lambda _: None,
        localhost_lock: str = "",
        report_reserved: Callable[[_Ports, _Ports], None] = lambda _ports, _unrouted: None,
    ) -> None:
        self._listen_host = listen_host
        self._warn = warn
        self._report_faults = report_faults
        self._report_reserved = report_reserved
        self._reservations = Reservations()
        self._pending_report: asyncio.Handle | None = None
        self._lock = LocalhostLock(Path(localhost_lock)) if localhost_lock else None
        self._adds_localhost = bool(localhost_lock) and listen_host != LOCALHOST
        self._reason_by_failed_port: dict[Published, str] = {}
        self._holder_lookups = 0
        # Port numbers whose sockets the agent has closed. The proxy process has its own copy of
        # each socket, which may still be open.
        self._closed_ports: set[int] = set()
        shares_loopback = self._adds_localhost or is_loopback(advertise_host)
        self._paths = Paths(node_id=node_id, shares_loopback=shares_loopback)
        # This is the proxy's table. It has only the services that publish ports.
        self._routes = RouteRows()
        self._service_id_by_port: dict[Published, str] = {}
        self._socket_by_port: dict[Published, socket.socket] = {}
        self._retry_by_port: dict[Published, asyncio.Task[None]] = {}
        self._sockets_by_task: dict[str, _Bound] = {}
        self._proxy: ProxyProcess | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._closing_proxies = Background()

    def set_router(self, namespace_path: str, inner_address: str) -> None:
        """Tell the proxy which network namespace and source address to use for reaching tasks."""
        self._set_paths(replace(self._paths, router=RouterLocation(namespace_path, inner_address)))

    def restore_reservations(self, ports: Iterable[Published]) -> None:
        """Keep these ports for the machine's programs, which may not have started yet."""
        self._reservations.restore_ports(ports, time.monotonic())

    def set_silent_nodes(self, numbers: Iterable[int]) -> None:
        """Tell the proxy which nodes aren't responding to pings, so it tries their tasks last."""
        self._set_paths(replace(self._paths, silent_node_numbers=frozenset(numbers)))

    def update_routes(self, changes: RouteChanges) -> None:
        """Pass changed routes on to the proxy, and open or close the services' ports."""
        services = {
            service_id: self._adapt_service(service)
            for service_id, service in changes.services.items()
            if (service and service.ports) or service_id in self._routes.services
        }
        touched = {port for key, row in services.items() for port in self._assign_ports(key, row)}
        if changes := replace(changes, nodes={}, services=services):
            self._routes.apply_changes(changes)
            self._send_command(SetRoutes(self._paths, changes))
        if touched:
            self._reconcile_ports(touched)

    async def open_task(self, task_id: str, ports: Sequence[TaskPort]) -> list[api.PortEndpoint]:
        """Listen on all of a task's ports, and return the endpoints for other nodes' proxies.

        If one port can't be bound, close the others and raise PortError.
        """
        # Give a program that has just closed one of the ports the time to open it again.
        now = time.monotonic()
        waits = [self._reservations.compute_wait(_name_host_port(port), now) for port in ports]
        if any(waits) and all(map(self._is_free, map(_name_host_port, ports))):
            await asyncio.sleep(max(waits))
        with ExitStack() as undo:
            bound = [(port, undo.enter_context(await self._bind_task_port(port))) for port in ports]
            undo.pop_all()
        for port in ports:
            self._end_reservation(_name_host_port(port))
        bound += self._bind_localhost(bound)
        self._sockets_by_task[task_id] = bound
        for port, sock in bound:
            self._send_command(ServeTask(task_id, port), sock)
        self._reconcile_proxy()
        return [
            api.PortEndpoint(
                target_port=port.port.target,
                protocol=protocol_number(port.port),
                host=sock.getsockname()[0],
                port=sock.getsockname()[1],
            )
            for port, sock in bound
            if port.host_port is None
        ]

    async def close_task(self, task_id: str, drain_s: float, *, cut: bool) -> None:
        """Close a task's listeners, and wait up to `drain_s` seconds for its busy connections.

        If `cut` is True, the remaining connections are then closed.
        """
        if task_id not in self._sockets_by_task:
            return
        for _, sock in self._sockets_by_task[task_id]:
            self._close_socket(sock)
        self._sockets_by_task[task_id] = []
        if self._proxy is not None:
            command = ClosePorts(task_id, drain_s, cut)
            await self._proxy.run_command(command, drain_s + REPLY_TIMEOUT_S)
        if cut:
            self._sockets_by_task.pop(task_id, None)
            self._reconcile_proxy()

    async def close(self) -> None:
        """Close all ports and stop the proxy."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._stop_proxy()
        retries = list(self._retry_by_port.values())
        for published in self._service_id_by_port:
            self._release_port(published)
        for task_id in self._sockets_by_task:
            await self.close_task(task_id, 0, cut=False)
        await asyncio.gather(*retries, self._closing_proxies.wait(), return_exceptions=True)
        if self._lock is not None:
            self._lock.close()

    def _set_paths(self, paths: Paths) -> None:
        if paths != self._paths:
            self._paths = paths
            self._send_command(SetRoutes(paths, RouteChanges()))

    def _adapt_service(self, service: api.IngressService | None) -> api.IngressService | None:
        """Return the service with the ports that this node serves, or None if it has no ports."""
        if service is None or not service.ports:
            return None
        return add_localhost_ports(service) if self._adds_localhost else service

    def _assign_ports(self, service_id: str, service: api.IngressService | None) -> list[Published]:
        """Record which ports belong to a service, and return its previous and its current ones."""
        old_ports = _list_ports(self._routes.services.get(service_id))
        for published in old_ports:
            # Another service may have taken over the port.
            if self._service_id_by_port.get(published) == service_id:
                del self._service_id_by_port[published]
        new_ports = _list_ports(service)
        self._service_id_by_port |= dict.fromkeys(new_ports, service_id)
        return old_ports + new_ports

    def _reconcile_ports(self, touched: set[Published]) -> None:
        # If open files run short, ports on every address come before their copies on localhost.
        for published in sorted(touched, key=lambda port: (port.host, port.port)):
            if published not in self._service_id_by_port:
                self._release_port(published)
                self._end_reservation(published)
            elif published not in self._socket_by_port and published not in self._retry_by_port:
                self._open_port(published)
        if not touched.isdisjoint(self._reason_by_failed_port):
            # Resend the bind errors, because a failed port may now belong to a different service.
            self._send_faults()
        self._reconcile_proxy()

    def _bind_port(self, published: Published) -> socket.socket:
        host = published.host or self._listen_host
        if published.ipv4_only and host == "::":
            host = EVERY_IPV4_ADDRESS
        bind_socket = bind_datagrams if published.is_udp else bind
        sock = bind_socket(host, published.port, dual_stack=not published.ipv4_only)
        # The kernel hands out the lowest free descriptor, so its number counts the open files.
        files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if sock.fileno() >= files_max * OPEN_FILES_SHARE:
            sock.close()
            reason = f"swarmd may open only {files_max} files (LimitNOFILE in systemd)"
            raise OSError(errno.EMFILE, reason)
        if self._paths.router is not None:
            # This tells the socket from those of the machine's programs. See MACHINE_SOCKET_RULE.
            with suppress(PermissionError):
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
        return sock

    def _close_socket(self, sock: socket.socket) -> None:
        self._closed_ports.add(sock.getsockname()[1])
        if self._proxy is None:
            sock.close()
        else:
            self._proxy.close_socket(sock)

    def _is_free(self, published: Published) -> bool:
        try:
            self._bind_port(published).close()
        except OSError:
            return False
        return True

    def _bind_ingress(self, published: Published) -> socket.socket:
        if self._lock is not None and (published.host or self._listen_host == LOCALHOST):
            self._lock.acquire()
        return self._bind_port(published)

    def _bind_localhost(self, bound: _Bound) -> _Bound:
        """Return sockets for a task's host-mode ports on localhost, skipping those in use."""
        extra: _Bound = []
        for port, sock in bound if self._adds_localhost else ():
            if port.host_port is not None and not _name_host_port(port).host:
                wanted = Published(protocol_number(port.port), sock.getsockname()[1], LOCALHOST)
                with suppress(OSError):
                    extra.append((port, self._bind_port(wanted)))
        return extra

    async def _wait_for_proxy(self, published: Published) -> None:
        """If this port was closed earlier, wait for the proxy to close its copy of the socket."""
        if self._proxy is not None and published.port in self._closed_ports:
            await self._proxy.run_command(Flush(), HANG_TIMEOUT_S)

    async def _bind_task_port(self, port: TaskPort) -> socket.socket:
        wanted, is_forwarder = _name_host_port(port), port.host_port is None
        with suppress(OSError):
            return self._bind_port(wanted._replace(port=port.preferred) if is_forwarder else wanted)
        await self._wait_for_proxy(wanted)
        try:
            return self._bind_port(wanted)
        except OSError as error:
            self._record_use(wanted, error)
            if error.errno != errno.EADDRINUSE:
                message = f"cannot listen on port {wanted} of this node: {error.strerror}"
                raise PortError(message) from None
        raise PortError(
            f"Port {wanted} of this node is used by {await _find_holder(wanted)}. Stop that "
            "program, or publish another port."
        )

    def _record_use(self, published: Published, error: OSError) -> None:
        """Reserve the port for the machine if the error means that one of its programs uses it."""
        # The nodes of a local cluster pass ports to each other.
        if error.errno != errno.EADDRINUSE or self._lock:
            return
        now = time.monotonic()
        is_foreign = self._reservations.compute_wait(published, now) or not self._is_own(published)
        if is_foreign and self._reservations.record_use(published, now):
            self._send_reservations()

    def _is_own(self, published: Published) -> bool:
        """Return True if we listen on this port number ourselves, at any address."""
        of_tasks = (_name_host_port(port) for b in self._sockets_by_task.values() for port, _ in b)
        return any(
            (own.protocol, own.port) == (published.protocol, published.port)
            for own in (*self._socket_by_port, *of_tasks)
        )

    def _end_reservation(self, published: Published) -> None:
        if self._reservations.release_port(published):
            self._send_reservations()

    def _send_reservations(self) -> None:
        """Report the reserved ports soon, so that a whole range of ports needs only one report."""
        if self._pending_report is not None:
            self._pending_report.cancel()
        self._pending_report = asyncio.get_running_loop().call_soon(
            lambda: self._report_reserved(self._reservations.ports, self._reservations.unrouted)
        )

    def _open_port(self, published: Published) -> None:
        """Listen on an ingress port now if possible. Otherwise keep trying."""
        if not self._reservations.compute_wait(published, time.monotonic()):
            with suppress(OSError):
                self._serve_port(published, self._bind_ingress(published))
                return
        self._retry_by_port[published] = asyncio.create_task(self._retry_port(published))

    def _serve_port(self, published: Published, sock: socket.socket) -> None:
        self._end_reservation(published)
        self._socket_by_port[published] = sock
        self._send_command(ServePort(published), sock)

    def _release_port(self, published: Published) -> None:
        if retry := self._retry_by_port.pop(published, None):
            retry.cancel()
        self._set_fault(published, "")
        if sock := self._socket_by_port.pop(published, None):
            self._close_socket(sock)
            self._send_command(ReleasePort(published))

    async def _retry_port(self, published: Published) -> None:
        """Retry binding an ingress port until it succeeds. Report the first unexpected error."""
        await self._wait_for_proxy(published)
        while True:
            try:
                sock = self._bind_ingress(published)
            except OSError as error:
                self._record_use(published, error)
                if self._reason_by_failed_port.get(published, _RESERVED) == _RESERVED:
                    await self._note_failure(published, error)
            else:
                if not self._reservations.compute_wait(published, time.monotonic()):
                    break
                sock.close()
                self._note_vacancy(published)
            await asyncio.sleep(RETRY_BIND_S)
        self._note_recovery(published)
        del self._retry_by_port[published]
        self._serve_port(published, sock)

    def _note_vacancy(self, published: Published) -> None:
        """Handle a port that is free, but that its program may still want back."""
        if self._paths.router is None or not is_routable(published):
            self._set_fault(published, _RESERVED)
        elif self._reservations.record_vacancy(published, time.monotonic()):
            self._send_reservations()
            self._note_recovery(published)

    def _note_recovery(self, published: Published) -> None:
        if published in self._reason_by_failed_port:
            self._warn(
                f"Service {self._name_service(published)} can now be reached on port {published}."
            )
        self._set_fault(published, "")

    async def _note_failure(self, published: Published, error: OSError) -> None:
        # Local clusters also bind each port on localhost as a convenience. The user didn't request
        # that, so failing to bind it isn't an error.
        is_extra = published.host and published._replace(host="") in self._service_id_by_port
        is_expected = error.errno in _SERVED_ELSEWHERE and (published.host or self._lock)
        # A range can fail with thousands of ports, and looking up each holder is slow.
        has_room = len(self._reason_by_failed_port) + self._holder_lookups < PORT_FAULTS_MAX
        if is_extra or is_expected or not (has_room or published in self._reason_by_failed_port):
            return
        reason = error.strerror or str(error)
        if error.errno == errno.EADDRINUSE:
            self._holder_lookups += 1
            try:
                host = published.host or self._listen_host
                holder = await _find_holder(published._replace(host=host))
            finally:
                self._holder_lookups -= 1
            reason = f"{holder} is using it"
        self._warn(
            f"Service {self._name_service(published)} can't be reached on port {published}: "
            f"{reason}. Trying again every {RETRY_BIND_S:g} s."
        )
        self._set_fault(published, reason)

    def _name_service(self, published: Published) -> str:
        return self._routes.services[self._service_id_by_port[published]].service_name

    def _set_fault(self, published: Published, reason: str) -> None:
        """Record why a port can't be bound, or clear the record if `reason` is empty."""
        if reason == self._reason_by_failed_port.get(published, ""):
            return
        if reason:
            self._reason_by_failed_port[published] = reason
        else:
            del self._reason_by_failed_port[published]
        self._send_faults()

    def _send_faults(self) -> None:
        faults = (
            api.PortFault(service_id=service_id, message=f"can't listen on port {port}: {reason}")
            for port, reason in self._reason_by_failed_port.items()
            if (service_id := self._service_id_by_port.get(port))
        )
        self._report_faults(list(islice(faults, PORT_FAULTS_MAX)))

    def _send_command(self, command: Command, sock: socket.socket | None = None) -> None:
        """Send a command to the proxy if it is running.

        Otherwise the command can be dropped, because the proxy is sent the full state when it
        starts.
        """
        if self._proxy is not None:
            self._proxy.send_command(command, sock)

    def _reconcile_proxy(self) -> None:
        """Start the proxy if any ports are published. Otherwise, schedule its shutdown."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if not self._routes.services and not self._sockets_by_task:
            self._idle_timer = asyncio.get_running_loop().call_later(IDLE_EXIT_S, self._stop_proxy)
        elif self._proxy is None:
            self._start_proxy()

    def _start_proxy(self) -> None:
        self._proxy = ProxyProcess(self._restart_proxy)
        self._send_command(SetRoutes(self._paths, self._routes.copy_rows()))
        for task_id, bound in self._sockets_by_task.items():
            for port, sock in bound:
                self._send_command(ServeTask(task_id, port), sock)
        for published, sock in self._socket_by_port.items():
            self._send_command(ServePort(published), sock)

    def _restart_proxy(self, reason: str) -> None:
        if self._proxy is not None:
            self._warn(f"The proxy for published ports {reason}. Starting it again.")
            self._stop_proxy()
            self._reconcile_proxy()

    def _stop_proxy(self) -> None:
        if self._proxy is not None:
            self._closing_proxies.spawn(self._proxy.close())
            self._proxy = None


def _list_ports(service: api.IngressService | None) -> list[Published]:
    return [Published.of(port) for port in service.ports] if service else []


def _name_host_port(port: TaskPort) -> Published:
    """Return the port on the machine for a task's port. Its number is 0 if any will do."""
    ipv4_only = port.host_ip == EVERY_IPV4_ADDRESS
    host = "" if ipv4_only else port.host_ip
    return Published(protocol_number(port.port), port.host_port or 0, host, ipv4_only)


async def _find_holder(published: Published) -> str:
    return await asyncio.to_thread(
        holder_of, published.port, host=published.host, udp=published.is_udp
    )
