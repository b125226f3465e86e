"""Published UDP ports with ICMP errors and with IPv6."""

from __future__ import annotations

import asyncio
import socket
import struct

import pytest

from swarm.host.sockets import datagrams
from swarm.worker.core.effects import TaskPort
from swarm.worker.network.ports import PortError
from swarm.worker.runtime.driver import Endpoint, Port
from tests.support.agent import udp
from tests.support.agent.udp import LOOPBACK, TARGET, Node, free_port
from tests.support.needs import needs
from tests.support.waiting import WAIT_S

node = udp.node


@needs("root")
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
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as router:
        router.sendto(struct.pack("!BBHHH", 3, 4, checksum, 0, 65_535) + sent, (own, 0))


async def publish_program(node: Node, port: int, mode: str) -> None:
    program = await node.program("a")
    if mode == "host":
        await node.ports.open_task("a", [TaskPort(TARGET, program.endpoint, port)])
    else:
        node.publish(port, {"a": await node.run("a", program)})


@needs("ipv6")
@pytest.mark.parametrize("mode", ["ingress", "host"])
async def test_port_answers_ipv4_and_ipv6_clients(node: Node, mode: str) -> None:
    port = free_port()
    await publish_program(node, port, mode)
    for host in ("::1", "127.0.0.9"):
        assert await node.client(host, port).ask_once("1") == "a 1"


@needs("ipv6")
async def test_published_tcp_port_accepts_ipv6_clients(node: Node) -> None:
    with socket.create_server((LOOPBACK, 0)) as server:
        endpoint, port = Endpoint(*server.getsockname()), free_port()
        await node.ports.open_task("a", [TaskPort(Port(80), endpoint, port)])
        socket.create_connection(("::1", port), WAIT_S).close()


@needs("ipv6")
async def test_port_on_0000_refuses_ipv6_clients(node: Node) -> None:
    with socket.create_server((LOOPBACK, 0)) as server:
        endpoint, port = Endpoint(*server.getsockname()), free_port()
        await node.ports.open_task("a", [TaskPort(Port(80), endpoint, port, host_ip="0.0.0.0")])
        socket.create_connection((LOOPBACK, port), WAIT_S).close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("::1", port), WAIT_S)


@needs("ipv6")
async def test_program_on_ipv6_only_keeps_its_port(node: Node) -> None:
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as program:
        program.bind(("::1", 0))
        with pytest.raises(PortError, match="is used by pid"):
            await publish_program(node, program.getsockname()[1], "host")


async def test_port_works_on_a_machine_without_ipv6(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    port = free_port()
    await publish_program(node, port, "ingress")
    assert await node.client("127.0.0.9", port).ask_once("1") == "a 1"


async def test_broadcast_gets_an_answer(node: Node) -> None:
    port = free_port()
    await publish_program(node, port, "ingress")
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        client.sendto(b"1", ("127.255.255.255", port))
        async with asyncio.timeout(WAIT_S):
            assert await asyncio.get_running_loop().sock_recv(client, 100) == b"a 1"
