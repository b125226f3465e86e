"""Tests for the ingress proxy and task listeners, using real UDP datagrams."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Mapping, Sequence

import pytest

from swarm import api
from swarm.daemon.sockets import datagrams
from swarm.worker.core.effects import TaskPort
from swarm.worker.network.port_holder import holder_of
from swarm.worker.network.ports import NodePorts, PortError
from swarm.worker.network.task_ports import READY
from swarm.worker.runtime.port import Endpoint, Port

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
        return await self.ports.open_task(task_id, [TaskPort(TARGET, program.endpoint)])

    def publish(self, port: int, backends: Mapping[str, Sequence[api.PortEndpoint]]) -> None:
        self.ports.update_services([published("s", port, backends)], complete=False)


def published(
    service_id: str, port: int, backends: Mapping[str, Sequence[api.PortEndpoint]]
) -> api.IngressService:
    ports = [api.PortConfig(target_port=53, published_port=port, protocol=api.PROTOCOL_UDP)]
    tasks = [api.IngressBackend(task_id=key, endpoints=ends) for key, ends in backends.items()]
    return api.IngressService(service_id=service_id, ports=ports, backends=tasks)


class Client:
    """A UDP client that, like a resolver, only accepts replies from the address it queried."""

    def __init__(self, host: str, port: int) -> None:
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.sock.connect((host, port))

    def close(self) -> None:
        self.sock.close()

    async def ask(self, text: str) -> str:
        """Send a request until a reply arrives, because datagrams can be lost.

        Skip replies to earlier requests, which arrive twice if the first reply was only late.
        """
        loop = asyncio.get_running_loop()
        for _ in range(50):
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
async def node(inline_proxy: None) -> AsyncIterator[Node]:
    made = Node()
    yield made
    await made.close()


def free_port() -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((ANY, 0))
        return int(sock.getsockname()[1])


async def test_a_client_stays_with_its_task_and_others_get_the_next(node: Node) -> None:
    programs = [await node.program(name) for name in "ab"]
    ends = {f"t{n}": await node.run(f"t{n}", program) for n, program in enumerate(programs)}
    port = free_port()
    node.publish(port, ends)
    # 127.0.0.9 checks that replies come from the queried address instead of the default one.
    clients = [node.client(host, port) for host in (LOOPBACK, "127.0.0.9", LOOPBACK, "127.0.0.9")]
    names = [(await client.ask("1")).split()[0] for client in clients]
    assert sorted(names) == ["a", "a", "b", "b"]
    assert [await client.ask("2") for client in clients] == [f"{name} 2" for name in names]
    big = "x" * 40_000
    assert await clients[0].ask(big) == f"{names[0]} {big}"


async def test_clients_of_a_task_that_ends_go_to_another(node: Node) -> None:
    one, other = [await node.program(name) for name in "ab"]
    ends = {"t1": await node.run("t1", one), "t2": await node.run("t2", other)}
    port = free_port()
    node.publish(port, {"t1": ends["t1"]})
    client = node.client(LOOPBACK, port)
    assert await client.ask("1") == "a 1"
    node.publish(port, {"t2": ends["t2"]})
    assert await client.ask("2") == "a 2"  # The draining task still answers its client.
    await node.ports.close_task("t1", 0, cut=True)
    assert await client.ask("3") == "b 3"


async def test_clients_follow_a_port_to_another_service(node: Node) -> None:
    """Clients switch even if their old tasks keep running behind another published port."""
    blue, green = [{name: await node.run(name, await node.program(name))} for name in "ab"]
    port, other = free_port(), free_port()
    node.ports.update_services([published("blue", port, blue)], complete=False)
    client = node.client(LOOPBACK, port)
    assert await client.ask("1") == "a 1"
    node.ports.update_services(
        [published("blue", other, blue), published("green", port, green)], complete=False
    )
    assert await client.ask("2") == "b 2"


async def test_clients_of_silent_task_move_to_another(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A powered-off node sends no errors, so only the managers can report that it is gone."""
    monkeypatch.setattr(datagrams, "_ANSWERS_WITHIN_S", 0.05)
    silent = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    silent.bind((LOOPBACK, 0))
    gone = api.PortEndpoint(
        target_port=53, protocol=api.PROTOCOL_UDP, host=LOOPBACK, port=silent.getsockname()[1]
    )
    port = free_port()
    node.publish(port, {"t1": [gone]})
    client = node.client(LOOPBACK, port)
    client.sock.send(b"lost")
    await asyncio.get_running_loop().run_in_executor(None, silent.recv, 10)
    node.publish(port, {"t2": await node.run("t2", await node.program("b"))})
    assert await client.ask("1") == "b 1"
    silent.close()


async def test_client_keeps_its_task_after_an_mtu_error(node: Node) -> None:
    """On a path with a small MTU, such as a VPN, routers report datagrams as too large."""
    ends = {name: await node.run(name, await node.program(name)) for name in "ab"}
    port = free_port()
    node.publish(port, ends)
    client = node.client(LOOPBACK, port)
    name = (await client.ask("1")).split()[0]
    (relay,) = node.ports._proxy.ingress._listeners.values()
    assert isinstance(relay, datagrams.DatagramRelay)
    (flow,) = relay._flows.values()
    say_too_large(flow.sock)
    assert await client.ask("2") == f"{name} 2"


def say_too_large(sock: socket.socket) -> None:
    """Send an ICMP "fragmentation needed" error to this socket."""
    (own, own_port), (peer, peer_port) = sock.getsockname(), sock.getpeername()
    addresses = socket.inet_aton(own) + socket.inet_aton(peer)
    sent = struct.pack("!BBHHHBBH", 0x45, 0, 28, 0, 0, 64, socket.IPPROTO_UDP, 0) + addresses
    sent += struct.pack("!HHHH", own_port, peer_port, 8, 0)
    # The reported MTU is so large that it doesn't affect this machine's routes.
    words = struct.unpack("!18H", struct.pack("!BBHHH", 3, 4, 0, 0, 65_535) + sent)
    checksum = 0xFFFF - (sum(words) % 0xFFFF)
    try:
        router = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
    except PermissionError:
        pytest.skip("only root may speak as a router")
    with router:
        router.sendto(struct.pack("!BBHHH", 3, 4, checksum, 0, 65_535) + sent, (own, 0))


async def test_silent_clients_are_forgotten_the_oldest_first(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datagrams, "FLOWS_MAX", 2)
    ends = {name: await node.run(name, await node.program(name)) for name in "abc"}
    port = free_port()
    node.publish(port, ends)
    clients = [node.client(LOOPBACK, port) for _ in range(3)]
    names = [(await client.ask("1")).split()[0] for client in clients]
    assert sorted(names) == ["a", "b", "c"]
    (relay,) = node.ports._proxy.ingress._listeners.values()
    assert isinstance(relay, datagrams.DatagramRelay)
    assert len(relay._flows) == 2
    with monkeypatch.context() as soon:
        soon.setattr(datagrams, "IDLE_S", 0.0)
        relay._expire_flows()
    assert not relay._flows
    assert (await clients[0].ask("2")).endswith(" 2")


async def test_host_mode_port_in_use_names_its_holder(node: Node) -> None:
    program = await node.program("a")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind((ANY, 0))
        port = taken.getsockname()[1]
        assert holder_of(port, udp=True).startswith("pid ")
        with pytest.raises(PortError, match=f"Port {port}/udp of this node is used by pid"):
            await node.ports.open_task("t1", [TaskPort(TARGET, program.endpoint, port)])
    assert not await node.ports.open_task("t1", [TaskPort(TARGET, program.endpoint, port)])
    assert await node.client(LOOPBACK, port).ask("1") == "a 1"


async def test_a_port_in_host_mode_is_free_once_its_task_has_ended(node: Node) -> None:
    """The UDP port is freed even while a slow client still reads from the task's TCP port."""
    program = await node.program("a")
    with socket.create_server((LOOPBACK, 0)) as server:
        port = free_port()
        slow = TaskPort(Port(80), Endpoint(*server.getsockname()))
        udp = TaskPort(TARGET, program.endpoint, port)
        (end,) = await node.ports.open_task("t1", [slow, udp])
        with socket.create_connection((end.host, end.port)) as client:
            client.setblocking(False)
            assert await asyncio.get_running_loop().sock_recv(client, 1) == READY
            closing = asyncio.create_task(node.ports.close_task("t1", 60, cut=True))
            await asyncio.sleep(0)
            assert not await node.ports.open_task("t2", [udp])
            assert not closing.done()
            closing.cancel()


async def test_ipv6_reply_comes_from_the_requested_address(node: Node) -> None:
    try:
        sock = datagrams.bind_datagrams("::", 0)
    except OSError:
        pytest.skip("this machine has no IPv6")
    program = await node.program("a")
    relay = datagrams.DatagramRelay(
        sock,
        lambda _: program.endpoint,
        lambda *_: None,
        lambda _: datagrams.bind_datagrams(LOOPBACK, 0),
    )
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client:
        client.connect(("::1", sock.getsockname()[1]))
        client.send(b"1")
        async with asyncio.timeout(5):
            answer = await asyncio.get_running_loop().sock_recv(client, 100)
    assert answer == b"a 1"
    assert struct.calcsize("=16si") <= 20
    relay.close()
