"""Tests for the ingress proxy and task listeners, using real UDP datagrams."""

from __future__ import annotations

import asyncio
import socket

import pytest

from swarm import api
from swarm.host.sockets import datagrams
from swarm.worker.core.effects import TaskPort
from swarm.worker.core.network import reservations
from swarm.worker.network import ports
from swarm.worker.network.port_holder import holder_of
from swarm.worker.network.ports import PortError
from swarm.worker.network.task_ports import READY
from swarm.worker.runtime.driver import Endpoint, Port
from tests.support.agent import udp
from tests.support.agent.udp import ANY, LOOPBACK, TARGET, Node, free_port, published

node = udp.node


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
    node.publish(port, {})
    assert await client.ask("2") == "a 2"  # The draining task answers while there is no other.
    await node.ports.close_task("t1", 0, cut=True)
    node.publish(port, {"t2": ends["t2"]})
    assert await client.ask_once("3") == "b 3"


async def test_clients_follow_a_port_to_another_service(node: Node) -> None:
    """Clients switch even if their old tasks keep running behind another published port."""
    blue, green = [{name: await node.run(name, await node.program(name))} for name in "ab"]
    port, other = free_port(), free_port()
    node.feed.send(published("blue", port, blue))
    client = node.client(LOOPBACK, port)
    assert await client.ask("1") == "a 1"
    node.feed.send(published("blue", other, blue), published("green", port, green))
    assert await client.ask("2") == "b 2"


async def test_replaced_task_can_still_send_a_late_answer(node: Node) -> None:
    silent = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    silent.bind((LOOPBACK, 0))
    gone = api.PortEndpoint(
        target_port=53, protocol=api.PROTOCOL_UDP, host=LOOPBACK, port=silent.getsockname()[1]
    )
    port = free_port()
    node.publish(port, {"t1": [gone]})
    client = node.client(LOOPBACK, port)
    client.sock.send(b"slow")
    _, proxy = await asyncio.to_thread(silent.recvfrom, 10)
    node.publish(port, {"t2": await node.run("t2", await node.program("b"))})
    assert await client.ask_once("1") == "b 1"
    silent.sendto(b"late", proxy)
    assert await client.receive() == "late"
    silent.close()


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


async def test_host_mode_port_in_use_names_its_holder(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reservations, "LISTEN_AFTER_S", 0.05)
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


async def test_ports_leave_open_files_for_the_agent(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports, "OPEN_FILES_SHARE", 0)
    program = await node.program("a")
    with pytest.raises(PortError, match="swarmd may open only"):
        await node.ports.open_task("t1", [TaskPort(TARGET, program.endpoint, free_port())])
