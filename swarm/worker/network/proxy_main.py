"""The entry point of the proxy process, which an agent starts when its node publishes a port.

The proxy has its own process and a lower CPU priority than the agent, so traffic can't delay
containers or heartbeats. It reads commands from a unix socket on stdin, and exits when that closes.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import select
import signal
import socket
import sys
from contextlib import suppress

from swarm.worker.core.effects import ClosePorts
from swarm.worker.network.dialer import Dialer
from swarm.worker.network.proxy import IngressProxy
from swarm.worker.network.proxy_commands import (
    Command,
    Flush,
    Message,
    ReleasePort,
    ServePort,
    ServeTask,
    SetRoutes,
    receive_message,
)
from swarm.worker.network.task_ports import TaskPorts


class Proxy:
    """Executes the agent's commands to start and stop forwarding ports to tasks."""

    def __init__(self) -> None:
        self._dialer = Dialer()
        self.task_ports = TaskPorts(self._dialer)
        self.ingress = IngressProxy(self._dialer, self.task_ports)

    async def perform_command(self, command: Command, sock: socket.socket | None) -> None:
        match command:
            case SetRoutes(paths, changes):
                self._dialer.router = paths.router
                self.ingress.update_routes(paths, changes)
            case ServePort(published):
                assert sock is not None
                self.ingress.serve_port(published, sock)
            case ReleasePort(published):
                self.ingress.release_port(published)
            case ServeTask(task_id, port):
                assert sock is not None
                self.task_ports.serve_port(task_id, port, sock)
            case ClosePorts(task_id, drain_s, cut):
                await self.task_ports.close(task_id, drain_s, cut=cut)
            case Flush():
                pass

    async def close(self) -> None:
        self.ingress.close()
        await self.task_ports.close_all()


async def _answer_message(proxy: Proxy, message: Message) -> None:
    await proxy.perform_command(message.command, message.sock)
    if message.ticket:
        with suppress(BrokenPipeError):
            os.write(sys.stdout.fileno(), b"%d\n" % message.ticket)


async def _serve_agent(channel: socket.socket) -> None:
    proxy, readable = Proxy(), asyncio.Event()
    asyncio.get_running_loop().add_reader(channel, readable.set)
    async with asyncio.TaskGroup() as commands:
        while await readable.wait():
            readable.clear()
            # Read all queued commands first, so that pending connections use the latest routes.
            while select.select([channel], [], [], 0)[0]:
                message = receive_message(channel)
                if message is None:
                    await proxy.close()
                    return
                commands.create_task(_answer_message(proxy, message))


def main() -> None:
    # Ignore Ctrl-C, because the agent is responsible for stopping the proxy.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.basicConfig(format="%(levelname)s %(name)s: %(message)s")
    gc.freeze()
    with socket.socket(fileno=sys.stdin.fileno()) as channel:
        asyncio.run(_serve_agent(channel))


if __name__ == "__main__":
    main()
