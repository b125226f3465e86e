"""Start the DNS server's process, and keep its names up to date (docs/design/networks.md).

The process outlives the agent. The next agent starts its own, which takes over the address.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import pickle
import selectors
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from operator import methodcaller
from pathlib import Path

from swarm.host.background import cancel_and_wait
from swarm.host.sockets.listener import BACKLOG, enlarge_receive_buffer
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.worker.core.network.facts import DETOURED_DNS_PORT, DNS_ADDRESS
from swarm.worker.core.network.names import Asker
from swarm.worker.core.network.routes import RouteChanges, RouteRows
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import NAMESPACES
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import ProcessId, open_pidfd, send_signal, wait_gone

log = logging.getLogger(__name__)

RESTART_DELAY_S = 0.5  # Delay restarts so that a server in a crash loop doesn't hog the CPU.
# If the server reads nothing for this long, it is replaced.
FLUSH_TIMEOUT_S = 10.0
_KILL_TIMEOUT_S = 1.0
_LENGTH_BYTES = 4


class DnsProcess:
    """Has the methods that change a `NameTable`, and passes their calls on to the server.

    The server is started for the first task. `create_socket` returns a socket in the router. The
    server ends when the file `marker` is deleted, and its pid file lets other programs end it.
    """

    def __init__(
        self, create_socket: Callable[[int], socket.socket], names: RouterNames, marker: Path
    ) -> None:
        self._create_socket = create_socket
        self._marker = marker
        self._pid_file = names.dns_pid_file
        self._namespace_prefix = NAMESPACES / names.task_namespace_prefix
        self._routes = RouteRows()
        self._change_by_task: dict[str, methodcaller] = {}
        self._writer: asyncio.StreamWriter | None = None
        self._has_tried = asyncio.Event()
        self._supervising: asyncio.Task[None] | None = None

    def apply_changes(self, changes: RouteChanges) -> None:
        if changes := replace(changes, nodes={}):
            self._routes.apply_changes(changes)
            self._send_changes(methodcaller("apply_changes", changes))

    def set_asker(self, asker: Asker) -> None:
        change = methodcaller("set_asker", asker)
        self._send_changes(change)
        if asker.addresses:
            self._change_by_task[asker.task_id] = change
            # The server starts after the agent's current step. After a restart, that step loads
            # all services and tasks, so the old server is never replaced by one that knows less.
            self._supervising = self._supervising or asyncio.create_task(self._supervise_server())
        else:
            self._change_by_task.pop(asker.task_id, None)

    async def flush(self) -> None:
        """Wait until a query would see all changes so far, unless the server is broken.

        The server reads its pending changes before it answers, so they only have to be written.
        """
        if self._supervising is not None:
            await self._has_tried.wait()
        if self._writer is not None:
            await _drain(self._writer, FLUSH_TIMEOUT_S)

    async def close(self) -> None:
        """Stop sending changes to the server. End it too, unless the node has tasks."""
        await cancel_and_wait(self._supervising)
        if not self._change_by_task:
            kill_server(self._pid_file)

    def _send_changes(self, *changes: methodcaller) -> None:
        if self._writer is not None and not self._writer.is_closing():
            message = pickle.dumps(changes)
            self._writer.write(len(message).to_bytes(_LENGTH_BYTES) + message)

    async def _supervise_server(self) -> None:
        reported = ""
        while True:
            try:
                problem = f"ended with exit code {await self._run_server()}"
            except OSError as error:
                problem = f"can't start: {error}"
            if problem != reported:
                log.warning("The DNS server %s. Starting it again.", problem)
                reported = problem
            self._has_tried.set()
            await asyncio.sleep(RESTART_DELAY_S)

    async def _run_server(self) -> int:
        """Start a server in place of the previous one, and return its exit code when it ends."""
        channel, other_end = socket.socketpair()
        with other_end:
            reader, writer = await asyncio.open_unix_connection(sock=channel)
            try:
                child = self._start_child(other_end)
            except OSError:
                writer.close()
                raise
        process = ProcessId(child.pid, start_time(child.pid))
        # asyncio's own subprocesses are killed when the agent ends.
        threading.Thread(target=child.wait, name="agent-dns", daemon=True).start()
        with closing(writer):
            try:
                await self._hand_over(writer, process)
                with suppress(ConnectionError, ValueError):
                    async for line in reader:
                        log.warning("DNS server: %s", line.decode(errors="replace").rstrip())
            finally:
                self._writer = None
        child.kill()
        await wait_gone(process)
        return child.wait()

    async def _hand_over(self, writer: asyncio.StreamWriter, process: ProcessId) -> None:
        """Send all names to a new server, and then stop the previous one."""
        writer.transport.set_write_buffer_limits(0)
        self._writer = writer
        self._send_changes(
            methodcaller("apply_changes", self._routes.copy_rows()), *self._change_by_task.values()
        )
        await _drain(writer, HANG_TIMEOUT_S)  # The server reads nothing until Python has started.
        if previous := _read_server(self._pid_file):
            send_signal(previous, signal.SIGTERM)
            send_signal(previous, signal.SIGCONT)  # A stopped process wouldn't handle the signal.
        # Without this file, the server still ends when its marker is deleted.
        with suppress(OSError):
            self._pid_file.parent.mkdir(exist_ok=True)
            self._pid_file.write_text(json.dumps(process))
        self._has_tried.set()

    def _bind_port(self, port: int, opened: ExitStack) -> tuple[socket.socket, socket.socket]:
        """Return a UDP socket and a listening TCP socket, which `opened` closes."""
        # Linux gives all datagrams to the socket that was bound last. They wait there until the
        # new server is ready, while the previous server finishes its own queries.
        udp = opened.enter_context(self._create_socket(socket.SOCK_DGRAM))
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        enlarge_receive_buffer(udp)
        tcp = opened.enter_context(self._create_socket(socket.SOCK_STREAM))
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        for each in (tcp, udp):
            each.bind((DNS_ADDRESS, port))
        tcp.listen(BACKLOG)
        return udp, tcp

    def _start_child(self, channel: socket.socket) -> subprocess.Popen[bytes]:
        with ExitStack() as opened:
            sockets = [*self._bind_port(53, opened), *self._bind_port(DETOURED_DNS_PORT, opened)]
            # O_PATH gives no access to the file, and closing it doesn't release our locks on it.
            marker = os.open(self._marker, os.O_PATH)
            opened.callback(os.close, marker)
            descriptors = marker, *(each.fileno() for each in sockets)
            command = sys.executable, "-P", "-m", "swarm.worker.network.dns_main"
            return subprocess.Popen(
                [*command, self._namespace_prefix, *map(str, descriptors)],
                stdin=channel.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=channel.fileno(),
                pass_fds=descriptors,
                cwd="/",
                start_new_session=True,
            )


def kill_server(pid_file: Path) -> None:
    """End the DNS server that the file names, if there is one, and wait until it is gone."""
    if (process := _read_server(pid_file)) is None:
        return
    pid_file.unlink(missing_ok=True)
    if (descriptor := open_pidfd(process)) is not None:
        send_signal(process, signal.SIGKILL)
        with selectors.DefaultSelector() as selector:
            selector.register(descriptor, selectors.EVENT_READ)
            selector.select(_KILL_TIMEOUT_S)
        os.close(descriptor)


def _read_server(pid_file: Path) -> ProcessId | None:
    with suppress(OSError, ValueError):
        return ProcessId(*json.loads(pid_file.read_text()))
    return None


async def _drain(writer: asyncio.StreamWriter, timeout_s: float) -> None:
    """Wait until the kernel has all written bytes. Disconnect if the server doesn't read them."""
    try:
        await asyncio.wait_for(writer.drain(), timeout_s)
    except OSError:
        writer.transport.abort()
