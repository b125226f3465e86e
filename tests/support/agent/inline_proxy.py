"""Lets tests run the proxy in their own process, so that they can change its timeouts."""

import asyncio

from swarm.worker.network.proxy_main import Proxy


class InlineProxy(Proxy):
    """A proxy with the interface of ProxyProcess."""

    def __init__(self, _on_exit):
        super().__init__()
        self.commands = []
        self._running = []

    def send_command(self, command, sock=None):
        self.commands.append(command)
        work = self.perform_command(command, sock and sock.dup())
        self._running.append(asyncio.create_task(work))

    def close_socket(self, sock):
        sock.close()

    async def run_command(self, command, _timeout_s):
        self.send_command(command)
        await self._running.pop()

    async def close(self):
        await asyncio.gather(*self._running)
        await super().close()
