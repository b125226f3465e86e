"""Tests for the ingress proxy and task listeners, using real TCP connections."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.host.sockets import relay
from swarm.host.sockets.listener import allow_many_connections
from swarm.worker.core.effects import TaskPort
from swarm.worker.core.network import reservations
from swarm.worker.core.network.reservations import Published
from swarm.worker.network import ports, proxy, proxy_process, task_ports
from swarm.worker.network.dialer import Dialer
from swarm.worker.network.ports import NodePorts, PortError
from swarm.worker.network.proxy_commands import Flush
from swarm.worker.network.task_ports import READY
from swarm.worker.runtime.driver import Endpoint, Port
from tests.support.agent.inline_proxy import InlineProxy
from tests.support.agent.routes import RouteFeed, build_routes
from tests.support.waiting import WAIT_S

LOOPBACK = "127.0.0.1"


def free_port() -> int:
    with socket.socket() as sock:
        sock.bind((LOOPBACK, 0))
        return sock.getsockname()[1]


@asynccontextmanager
async def serving(handler, host=LOOPBACK, port=0):
    """Run a server that calls `handler` for each connection, and yield its endpoint."""
    tasks = set()

    async def on_connect(reader, writer):
        tasks.add(asyncio.current_task())
        try:
            await handler(reader, writer)
        finally:
            writer.close()

    server = await asyncio.start_server(on_connect, host, port)
    try:
        yield Endpoint(host, server.sockets[0].getsockname()[1])
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def names_itself(name):
    async def handler(reader, writer):
        await reader.readline()
        writer.write(name.encode() + b"\n")
        await writer.drain()

    return handler


async def echo(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
        await writer.drain()
    writer.write_eof()


class Node:
    """One node's proxy and task ports."""

    def __init__(self):
        self.warnings = []
        self.ports = NodePorts("n1", LOOPBACK, LOOPBACK, self.warnings.append)
        self.feed = RouteFeed(self.ports.update_routes)

    async def run_task(self, task_id, endpoint, host_port=None):
        port = TaskPort(Port(80), endpoint, host_port)
        return await self.ports.open_task(task_id, [port])

    def publish(self, published, backends):
        service = build_routes(
            "s1",
            service_name="web",
            ports=[api.PortConfig(target_port=80, published_port=published)],
            backends=[
                api.IngressBackend(task_id=task_id, ready=True, endpoints=endpoints)
                for task_id, endpoints in backends.items()
            ],
        )
        self.feed.send(service)

    async def close(self):
        await self.ports.close()


@pytest.fixture
def inline_proxy(monkeypatch):
    monkeypatch.setattr(ports, "ProxyProcess", InlineProxy)


@pytest.fixture
def nodes(virtual_time, real_time_nodes, monkeypatch):
    monkeypatch.setattr(relay, "time", SimpleNamespace(monotonic=virtual_time))
    return real_time_nodes


@pytest.fixture
async def real_time_nodes(inline_proxy):
    made = [Node(), Node()]
    yield made
    for node in made:
        await node.close()


async def ask(port, request=b"hello\n"):
    reader, writer = await asyncio.open_connection(LOOPBACK, port)
    writer.write(request)
    answer = await reader.read()
    writer.close()
    return answer.strip().decode()


async def test_connections_rotate_over_local_and_remote_tasks(nodes):
    here, there = nodes
    async with serving(names_itself("a")) as one, serving(names_itself("b")) as two:
        published = free_port()
        here.publish(
            published,
            {"a": await here.run_task("a", one), "b": await there.run_task("b", two)},
        )
        assert [await ask(published) for _ in range(4)] in (["a", "b"] * 2, ["b", "a"] * 2)


async def test_unreachable_task_is_skipped_without_loss(nodes):
    here, there = nodes
    async with serving(names_itself("a")) as one:
        backends = {
            "a": await here.run_task("a", one),
            # Task b isn't listening yet, which the proxy detects before sending data.
            "b": await there.run_task("b", Endpoint(LOOPBACK, free_port())),
            # The node of task c doesn't answer at all.
            "c": [api.PortEndpoint(target_port=80, host=LOOPBACK, port=free_port())],
        }
        published = free_port()
        here.publish(published, backends)
        assert [await ask(published) for _ in range(9)] == ["a"] * 9


async def test_client_waits_briefly_for_a_task_to_start(nodes):
    here, _ = nodes
    async with serving(names_itself("a")) as one:
        published = free_port()
        here.publish(published, {})
        answer = asyncio.create_task(ask(published))
        endpoints = await here.run_task("a", one)
        here.publish(published, {"a": endpoints})
        assert await answer == "a"


async def test_connection_is_reset_if_there_is_no_task(nodes, monkeypatch):
    monkeypatch.setattr(proxy, "WAIT_FOR_TASK_S", 0.1)
    here, _ = nodes
    published = free_port()
    here.publish(published, {})
    with pytest.raises(ConnectionResetError):
        await ask(published)


async def test_no_client_waits_until_each_of_many_tasks_has_failed(nodes, monkeypatch):
    """On a partitioned node, every connection attempt takes a second to time out."""
    monkeypatch.setattr(proxy, "WAIT_FOR_TASK_S", 0.1)
    monkeypatch.setattr(proxy, "GIVE_UP_S", 0.19)
    here, _ = nodes
    asked = []

    async def lost(_, backend):
        asked.append(backend)
        await asyncio.sleep(0.05)
        raise TimeoutError

    monkeypatch.setattr(proxy.IngressProxy, "_connect", lost)
    published = free_port()
    elsewhere = [api.PortEndpoint(target_port=80, host=LOOPBACK, port=1)]
    here.publish(published, {f"t{number}": elsewhere for number in range(100)})
    with pytest.raises(ConnectionResetError):
        await ask(published)
    assert len(asked) <= 4


async def test_service_change_does_not_touch_other_ports(nodes, monkeypatch):
    here, _ = nodes
    services = [
        api.IngressService(
            service_id=f"s{number}",
            ports=[api.PortConfig(published_port=number)],
        )
        for number in range(1, 101)
    ]
    monkeypatch.setattr(here.ports, "_bind_port", lambda _: ports.bind(LOOPBACK, 0))
    here.feed.send(services=services)
    await here.ports._proxy.run_command(Flush(), 10)
    looked_at = set()

    def note(published):
        looked_at.add(published.port)
        return tuple.__hash__(published)

    monkeypatch.setattr(Published, "__hash__", note)
    renamed = api.IngressService(service_id="s1", service_name="new", ports=services[0].ports)
    here.feed.send(services=[renamed])
    here.feed.send(removed_service_ids=["s2"])
    await here.ports._proxy.run_command(Flush(), 10)
    assert looked_at == {1, 2}


async def test_large_two_way_transfer_keeps_half_close(nodes):
    here, there = nodes
    data = random.randbytes(8 << 20)
    async with serving(echo) as endpoint:
        published = free_port()
        here.publish(published, {"b": await there.run_task("b", endpoint)})
        reader, writer = await asyncio.open_connection(LOOPBACK, published)

        async def send():
            writer.write(data)
            await writer.drain()
            writer.write_eof()

        sending = asyncio.create_task(send())
        assert await reader.read() == data
        await sending
        writer.close()


async def test_a_slow_reader_slows_the_sender_down(nodes):
    """Backpressure reaches the task, so it can't send more than the buffers hold."""
    here, there = nodes
    sent = 0

    async def pour(reader, writer):
        nonlocal sent
        while True:
            writer.write(bytes(1 << 16))
            await writer.drain()
            sent += 1 << 16

    async with serving(pour) as endpoint:
        published = free_port()
        here.publish(published, {"b": await there.run_task("b", endpoint)})
        sock = socket.create_connection((LOOPBACK, published))
        before = -1
        while sent != before or not sent:
            before = sent
            await asyncio.sleep(0.3)
        assert sent < 64 << 20
        sock.close()


async def test_thousand_concurrent_connections_are_served(real_time_nodes, monkeypatch):
    """If a listen queue overflows, the kernel retries in real time. So the timeouts are raised."""
    allow_many_connections()
    for module, name in (
        (proxy, "CONNECT_TIMEOUT_S"),
        (proxy, "WAIT_FOR_TASK_S"),
        (task_ports, "CONNECT_TIMEOUT_S"),
    ):
        monkeypatch.setattr(module, name, WAIT_S)
    here, there = real_time_nodes
    async with serving(echo) as endpoint:
        published = free_port()
        here.publish(published, {"b": await there.run_task("b", endpoint)})
        connections = await asyncio.gather(
            *(asyncio.open_connection(LOOPBACK, published) for _ in range(1000))
        )
        for n, (_, writer) in enumerate(connections):
            writer.write(b"%d\n" % n)
        answers = [await reader.readline() for reader, _ in connections]
        assert answers == [b"%d\n" % n for n in range(1000)]
        for _, writer in connections:
            writer.close()


async def test_request_in_progress_delays_draining(nodes):
    here, there = nodes
    has_request, go_on = asyncio.Event(), asyncio.Event()

    async def slow(reader, writer):
        await reader.readline()
        has_request.set()
        await go_on.wait()
        writer.write(b"done\n")
        await writer.drain()

    async with serving(slow) as endpoint:
        published = free_port()
        here.publish(published, {"b": await there.run_task("b", endpoint)})
        answer = asyncio.create_task(ask(published))
        await has_request.wait()
        leaving = asyncio.create_task(there.ports.close_task("b", 10, cut=False))
        await asyncio.sleep(0.8)
        assert not leaving.done()
        go_on.set()
        await leaving
        assert await answer == "done"


async def test_response_sent_in_pieces_delays_draining(nodes):
    """Between two chunks of a response, the connection looks idle although it isn't."""
    here, there = nodes
    task_has_ended = asyncio.Event()

    async def in_pieces(reader, writer):
        await reader.readline()
        for piece in (b"first ", b"second ", b"third\n"):
            writer.write(piece)
            await writer.drain()
            # Pause between chunks, as a slow web application would.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(task_has_ended.wait(), 0.1)
                return

    async with serving(in_pieces) as endpoint:
        published = free_port()
        here.publish(published, {"b": await there.run_task("b", endpoint)})
        reader, writer = await asyncio.open_connection(LOOPBACK, published)
        writer.write(b"GET\n")
        assert await reader.readexactly(6) == b"first "
        await there.ports.close_task("b", 10, cut=False)
        task_has_ended.set()
        assert await reader.read() == b"second third\n"
        writer.close()


async def test_idle_connection_does_not_delay_draining(nodes):
    here, there = nodes
    async with serving(echo) as endpoint:
        published = free_port()
        here.publish(published, {"b": await there.run_task("b", endpoint)})
        reader, writer = await asyncio.open_connection(LOOPBACK, published)
        writer.write(b"x\n")
        assert await reader.readline() == b"x\n"
        async with asyncio.timeout(10):
            await there.ports.close_task("b", 30, cut=False)
        writer.write(b"y\n")
        assert await reader.readline() == b"y\n", "left to the task itself"
        await there.ports.close_task("b", 0, cut=True)
        assert await reader.read() == b""
        writer.close()


async def test_connections_made_while_the_listener_closes_are_served(nodes):
    _, there = nodes
    async with serving(names_itself("b")) as endpoint:
        [reported] = await there.run_task("b", endpoint)
        socks = [socket.create_connection((LOOPBACK, reported.port)) for _ in range(20)]
        await there.ports.close_task("b", 5, cut=False)
        loop = asyncio.get_running_loop()
        for sock in socks:
            sock.setblocking(False)
            assert await loop.sock_recv(sock, 1) == READY
            await loop.sock_sendall(sock, b"hello\n")
            assert await loop.sock_recv(sock, 2) == b"b\n"
            sock.close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOOPBACK, reported.port))


async def test_busy_published_port_is_reported_and_bound_later(nodes, monkeypatch):
    monkeypatch.setattr(reservations, "LISTEN_AFTER_S", 0.05)
    monkeypatch.setattr(ports, "RETRY_BIND_S", 0.05)
    here, _ = nodes
    async with serving(names_itself("a")) as endpoint:
        endpoints = await here.run_task("a", endpoint)
        with socket.socket() as other:
            other.bind((LOOPBACK, 0))
            other.listen()
            published = other.getsockname()[1]
            here.publish(published, {"a": endpoints})
            while not here.warnings:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            assert f"Service web can't be reached on port {published}/tcp" in here.warnings[0]
            assert f"pid {os.getpid()}" in here.warnings[0]
        while len(here.warnings) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert await ask(published) == "a"


async def test_a_host_port_leads_to_the_task_and_nowhere_else(nodes):
    here, there = nodes
    async with serving(names_itself("a")) as endpoint:
        port = free_port()
        assert await here.run_task("a", endpoint, host_port=port) == []
        assert await ask(port) == "a"
        with pytest.raises(PortError, match=f"Port {port}/tcp of this node is used by pid"):
            await there.run_task("b", endpoint, host_port=port)
        await here.ports.close_task("a", 0, cut=True)
        await there.run_task("b", endpoint, host_port=port)
        assert await ask(port) == "a"


async def test_previous_port_is_reused_if_it_is_free(nodes):
    here, there = nodes
    async with serving(echo) as endpoint:
        [first] = await here.run_task("a", endpoint)
        port = TaskPort(Port(80), endpoint, None, first.port)
        [other] = await there.ports.open_task("a", [port])
        assert other.port != first.port
        await here.ports.close_task("a", 0, cut=True)
        [again] = await here.ports.open_task("a", [port])
        assert again.port == first.port


async def test_full_proxy_evicts_the_greediest_of_all_ports(inline_proxy, monkeypatch):
    monkeypatch.setattr(task_ports, "PROXY_CONNECTIONS_MAX", 3)
    async with serving(echo) as endpoint, contextlib.AsyncExitStack() as stack:
        stack.push_async_callback((node := Node()).close)
        node.publish(published := free_port(), {"a": await node.run_task("a", endpoint)})
        await node.run_task("b", endpoint, host_port := free_port())
        readers = []
        for port, host in ((published, 1), (host_port, 2), (published, 2), (published, 3)):
            source = (f"127.0.0.{host}", 0)
            reader, writer = await asyncio.open_connection(LOOPBACK, port, local_addr=source)
            stack.callback(writer.close)
            writer.write(b"x")
            assert await reader.read(1) == b"x"
            readers.append(reader)
        with pytest.raises(ConnectionResetError):
            await readers[1].read()
        assert [bool(one.at_eof() or one.exception()) for one in readers] == [0, 1, 0, 0]


async def test_connection_ends_when_its_task_loses_its_route(nodes, monkeypatch):
    monkeypatch.setattr(Dialer, "create_socket", lambda *_, **__: socket.socket())
    here, _ = nodes
    here.ports.set_router("router", LOOPBACK)
    address = api.NetworkAddress(network_id="ingress", address=f"{LOOPBACK}/24", primary=True)
    task = api.IngressBackend(task_id="a", ready=True, addresses=[address])
    async with serving(echo) as endpoint:
        ports = [api.PortConfig(target_port=endpoint.port, published_port=free_port())]
        network = api.Network(id="ingress")
        here.feed.send(build_routes("s1", ports=ports, backends=[task]), networks=[network])
        reader, writer = await asyncio.open_connection(LOOPBACK, ports[0].published_port)
        for _ in range(2):
            writer.write(b"x")
            assert await reader.read(1) == b"x"
            task.ready = False
            here.feed.send(build_routes("s1", ports=ports, backends=[task]))
        here.feed.send(build_routes("s1", ports=ports))
        assert await reader.read() == b""
        writer.close()


@pytest.fixture
async def real_node(monkeypatch):
    """Yield a node with a real proxy process. `children` receives each process that it starts."""
    monkeypatch.setattr(ports, "REPLY_TIMEOUT_S", WAIT_S)
    node, start = Node(), asyncio.create_subprocess_exec
    node.children = asyncio.Queue()

    async def record_child(*words, **options):
        node.children.put_nowait(child := await start(*words, **options))
        return child

    monkeypatch.setattr(asyncio, "create_subprocess_exec", record_child)
    yield node
    await node.close()


async def test_proxy_process_runs_only_while_ports_exist(real_node, monkeypatch):
    monkeypatch.setattr(ports, "IDLE_EXIT_S", 0)
    real_node.feed.send(build_routes("db"))
    assert real_node.ports._proxy is None
    async with serving(names_itself("a")) as endpoint:
        port = free_port()
        real_node.publish(port, {"a": await real_node.run_task("a", endpoint)})
        assert await ask(port) == "a", "a client waits while the process starts"
    real_node.feed.send(complete=True)
    await real_node.ports.close_task("a", 0, cut=True)
    async with asyncio.timeout(WAIT_S):
        await (await real_node.children.get()).wait()
    with pytest.raises(ConnectionRefusedError):
        await ask(port)
    assert not real_node.warnings


async def test_slow_proxy_is_not_taken_for_a_foreign_program(real_node, monkeypatch):
    monkeypatch.setattr(ports, "REPLY_TIMEOUT_S", 0)
    wanted = [TaskPort(Port(80), Endpoint("127.0.0.1", 1), host_port=free_port())]
    await real_node.ports.open_task("old", wanted)
    await real_node.ports.close_task("old", 0, cut=True)
    await real_node.ports.open_task("new", wanted)


async def test_frozen_proxy_delays_no_task_and_loses_no_client(real_node, monkeypatch):
    monkeypatch.setattr(ports, "REPLY_TIMEOUT_S", 0.05)
    monkeypatch.setattr(proxy_process, "RESTART_DELAY_S", 0)
    async with serving(names_itself("a")) as endpoint, asyncio.timeout(WAIT_S):
        port = free_port()
        real_node.publish(port, {})
        child = await real_node.children.get()
        child.send_signal(signal.SIGSTOP)
        await real_node.run_task("old", endpoint)
        await real_node.ports.close_task("old", 0, cut=True)
        real_node.publish(port, {"a": await real_node.run_task("a", endpoint)})
        child.kill()
        assert await ask(port) == "a"
    (warning,) = real_node.warnings
    assert "exited with status -9" in warning
