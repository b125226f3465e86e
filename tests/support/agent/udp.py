"""A node's published UDP ports, with servers behind them and clients in front of them."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping, Sequence

import pytest

from swarm import api
from swarm.worker.core.effects import TaskPort
from swarm.worker.network.ports import NodePorts
from swarm.worker.runtime.driver import Endpoint, Port
from tests.support.agent.inline_proxy import InlineProxy
from tests.support.agent.routes import RouteFeed, build_routes
from tests.support.waiting import WAIT_S

ANY, LOOPBACK = "0.0.0.0", "127.0.0.1"
TARGET = Port(53, "udp")


class Program(asyncio.DatagramProtocol):
    """A UDP server that replies with its name followed by the request."""

    def __init__(self, name: str) -> None:
        self._name = name

    async def start(self) -> Program:
        loop = asyncio.get_running_loop()
        self.transport, _ = await loop.create_datagram_endpoint(
            lambda: self, local_addr=(LOOPBACK, 0)
        )
        self.endpoint = Endpoint(*self.transport.get_extra_info("sockname"))
        return self

    def close(self) -> None:
        self.transport.close()

    def datagram_received(self, data: bytes, client: object) -> None:
        self.transport.sendto(f"{self._name} {data.decode()}".encode(), client)


class Node:
    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.ports = NodePorts("n1", ANY, LOOPBACK, self.warnings.append)
        self.feed = RouteFeed(self.ports.update_routes)
        self._open: list[Program | Client] = []

    async def program(self, name: str) -> Program:
        program = await Program(name).start()
        self._open.append(program)
        return program

    def client(self, host: str, port: int) -> Client:
        client = Client(host, port)
        self._open.append(client)
        return client

    async def close(self) -> None:
        await self.ports.close()
        for each in self._open:
            each.close()

    async def run(self, task_id: str, program: Program) -> list[api.PortEndpoint]:
        return await self.ports.open_task(
            task_id, [TaskPort(TARGET, program.endpoint, host_ip=LOOPBACK)]
        )

    def publish(self, port: int, backends: Mapping[str, Sequence[api.PortEndpoint]]) -> None:
        self.feed.send(published("s", port, backends))


def published(
    service_id: str, port: int, backends: Mapping[str, Sequence[api.PortEndpoint]]
) -> api.Routes:
    ports = [api.PortConfig(target_port=53, published_port=port, protocol=api.PROTOCOL_UDP)]
    tasks = [
        api.IngressBackend(task_id=key, ready=True, endpoints=ends)
        for key, ends in backends.items()
    ]
    return build_routes(service_id, tasks, ports=ports)


class Client:
    """A UDP client that, like a resolver, only accepts replies from the address it queried."""

    def __init__(self, host: str, port: int) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.sock.connect((host, port))

    def close(self) -> None:
        self.sock.close()

    async def ask_once(self, text: str) -> str:
        self.sock.send(text.encode())
        return await self.receive()

    async def receive(self) -> str:
        async with asyncio.timeout(WAIT_S):
            return (await asyncio.get_running_loop().sock_recv(self.sock, 65_535)).decode()

    async def ask(self, text: str) -> str:
        """Send a request until a reply arrives, because datagrams can be lost.

        Skip replies to earlier requests, which arrive twice if the first reply was only late.
        """
        loop = asyncio.get_running_loop()
        for _ in range(int(WAIT_S / 0.2)):
            self.sock.send(text.encode())
            try:
                async with asyncio.timeout(0.2):
                    reply = ""
                    while not reply.endswith(f" {text}"):
                        reply = (await loop.sock_recv(self.sock, 65_535)).decode()
                    return reply
            except TimeoutError:
                pass
        raise AssertionError("nobody answers")


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr("swarm.worker.network.ports.ProxyProcess", InlineProxy)
    made = Node()
    yield made
    await made.close()


def free_port() -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((ANY, 0))
        return int(sock.getsockname()[1])
