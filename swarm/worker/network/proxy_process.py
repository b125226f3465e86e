"""Start and control the proxy, which runs as a child process of the agent."""

from __future__ import annotations

import asyncio
import itertools
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from swarm.host.background import cancel_and_wait
from swarm.host.programs import kill_on_exit
from swarm.worker.network.proxy_commands import Command, Message, send_message

RESTART_DELAY_S = 0.5  # Delay restarts so that a proxy in a crash loop doesn't hog the CPU.


class ProxyProcess:
    """Starts a proxy process, and queues commands for it without ever blocking the event loop.

    If the process exits by itself, `on_exit` receives the reason and may start another one.
    """

    def __init__(self, on_exit: Callable[[str], None]) -> None:
        self._channel, self._other_end = socket.socketpair()
        self._sender = ThreadPoolExecutor(1, "agent-proxy")
        self._tickets = itertools.count(1)
        self._done_by_ticket: dict[int, asyncio.Event] = {}
        self._supervising = asyncio.create_task(self._supervise_child(on_exit))

    def send_command(self, command: Command, sock: socket.socket | None = None) -> None:
        """Queue a command for the proxy. It gets a copy of `sock`. See `close_socket`."""
        self._sender.submit(self._write_message, Message(command, sock))

    def close_socket(self, sock: socket.socket) -> None:
        """Close our copy of a socket after all queued commands, because they may refer to it."""
        self._sender.submit(sock.close)

    async def run_command(self, command: Command, timeout_s: float) -> None:
        """Send a command and wait until it completes, times out or the proxy is closed."""
        ticket = next(self._tickets)
        done = self._done_by_ticket[ticket] = asyncio.Event()
        self._sender.submit(self._write_message, Message(command, ticket=ticket))
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await done.wait()
        finally:
            del self._done_by_ticket[ticket]

    async def close(self) -> None:
        """Kill the proxy process, which closes all of its connections."""
        await cancel_and_wait(self._supervising)
        self._other_end.close()
        await asyncio.wrap_future(self._sender.submit(self._channel.close))
        self._sender.shutdown()
        for done in self._done_by_ticket.values():
            done.set()

    def _write_message(self, message: Message) -> None:
        # Ignore write errors if the proxy has exited. It is sent the full state when it restarts.
        with suppress(OSError):
            send_message(self._channel, message)

    async def _supervise_child(self, on_exit: Callable[[str], None]) -> None:
        try:
            reason = f"exited with status {await self._run_child()}"
        except OSError as error:
            reason = f"couldn't start: {error.strerror}"
        await asyncio.sleep(RESTART_DELAY_S)
        on_exit(reason)

    async def _run_child(self) -> int:
        with self._other_end:
            child = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", "swarm.worker.network.proxy_main"),
                stdin=self._other_end.fileno(),
                stdout=asyncio.subprocess.PIPE,
            )
        assert child.stdout is not None
        async with kill_on_exit(child):
            async for line in child.stdout:
                if done := self._done_by_ticket.get(int(line)):
                    done.set()
            return await child.wait()
