"""A connection travels from the SDK through a manager's broker and an agent to a real socket."""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any

import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.api.v1.dispatcher_pb2_grpc import (
    DispatcherServicer,
    DispatcherStub,
    add_DispatcherServicer_to_server,
)
from swarm.client import Client, SwarmError
from swarm.client.endpoints import parse_endpoints
from swarm.client.port_forward import check_forwarding, forward_connection
from swarm.host.background import Background
from swarm.manager.attach import AttachBroker
from swarm.worker.attach import forward_port
from swarm.worker.runtime.driver import RuntimeFailed, Started
from swarm.worker.task_connection import connect_to_task

Program = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Tunnel:
    """A manager and an agent, whose only task runs on this machine's network."""

    def __init__(self, target: str) -> None:
        self.client = Client(parse_endpoints([f"unix://{target}"]))
        self.port = 1
        self.threads = ThreadPoolExecutor(64)
        self.outgoing = asyncio.Queue[api.ManagerMessage]()
        session = SimpleNamespace(node_id="n1", outgoing=self.outgoing)
        store = SimpleNamespace(task=lambda _: api.Task(node_id="n1"))
        manager: Any = SimpleNamespace(store=store, session_of=lambda _: session)
        self.broker = AttachBroker(manager, grpc.aio.insecure_channel)

    async def run_agent(self, channel: grpc.aio.Channel, background: Background) -> None:
        async def start(_: str) -> Started:
            return Started("c1", os.getpid(), 0)

        runtime: Any = SimpleNamespace(start=start)
        while True:
            if (message := await self.outgoing.get()).HasField("attach"):
                call = DispatcherStub(channel).Attach()
                background.spawn(forward_port(runtime, message.attach, call, str, lambda: True))

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, Awaitable[None]]:
        """Return a local program's end of a forwarded connection, and the forwarding's result."""

        def forward(accepted: socket.socket) -> None:
            with accepted:
                forward_connection(self.client, "t1", self.port, accepted)

        with socket.create_server(("127.0.0.1", 0)) as listening:
            reader, writer = await asyncio.open_connection(*listening.getsockname())
            accepted, _ = listening.accept()
        loop = asyncio.get_running_loop()
        return reader, writer, loop.run_in_executor(self.threads, forward, accepted)


@asynccontextmanager
async def open_tunnel(program: Program) -> AsyncGenerator[Tunnel]:
    class Control(ControlServicer):
        async def Attach(self, inputs: Any, _: object) -> AsyncIterator[Any]:  # type: ignore[override]
            first = await anext(inputs := aiter(inputs))
            async for output in tunnel.broker.attach_task(first.start, inputs):
                yield output

    class Dispatcher(DispatcherServicer):
        async def Attach(self, outputs: Any, _: object) -> AsyncIterator[Any]:  # type: ignore[override]
            async for message in tunnel.broker.serve_agent("n1", aiter(outputs)):
                yield message

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await program(reader, writer)
        finally:
            writer.close()

    background, server = Background(), grpc.aio.server()
    add_ControlServicer_to_server(Control(), server)
    add_DispatcherServicer_to_server(Dispatcher(), server)
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        tunnel = Tunnel(f"{folder}/socket")
        server.add_insecure_port(f"unix:{folder}/socket")
        await server.start()
        async with (
            grpc.aio.insecure_channel(f"unix:{folder}/socket") as channel,
            await asyncio.start_server(serve, "127.0.0.1", 0) as task,
        ):
            tunnel.port = task.sockets[0].getsockname()[1]
            background.spawn(tunnel.run_agent(channel, background))
            try:
                yield tunnel
            finally:
                tunnel.client.close()
                await background.cancel()
                await server.stop(0)
                tunnel.threads.shutdown(wait=False)


async def answer_after_end(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(await reader.read())
    await writer.drain()


async def test_parallel_connections_answer_after_half_close() -> None:
    async def echo(data: bytes) -> None:
        reader, writer, forwarding = await tunnel.connect()
        writer.write(data)
        writer.write_eof()
        assert await reader.read() == data
        await forwarding
        writer.close()

    async with open_tunnel(answer_after_end) as tunnel:
        sizes = (0, 4 << 20, *range(1, 30))
        await asyncio.gather(*(echo(os.urandom(size)) for size in sizes))


async def test_task_reads_on_after_its_own_half_close() -> None:
    received = asyncio.Future[bytes]()

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"hello")
        writer.write_eof()
        received.set_result(await reader.read())

    async with open_tunnel(greet) as tunnel:
        reader, writer, forwarding = await tunnel.connect()
        assert await reader.read() == b"hello"
        writer.write(b"late")
        writer.close()
        assert await received == b"late"
        await forwarding


async def test_task_that_reads_nothing_stops_the_sender() -> None:
    may_read, sent = asyncio.Event(), 0

    async def count(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await may_read.wait()
        writer.write(b"%d" % len(await reader.read()))

    async with open_tunnel(count) as tunnel:
        reader, writer, forwarding = await tunnel.connect()
        with suppress(TimeoutError):
            while sent < 200:
                sent += 1
                writer.write(bytes(1 << 20))
                await asyncio.wait_for(writer.drain(), 0.2)
        assert sent < 200
        may_read.set()
        writer.write_eof()
        assert int(await reader.read()) == sent << 20
        await forwarding
        writer.close()


async def test_interrupted_upload_is_a_reset_for_the_task() -> None:
    has_begun, ended = asyncio.Event(), asyncio.Future[bytes | OSError]()

    async def read_all(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await reader.readexactly(4)
        has_begun.set()
        try:
            ended.set_result(await reader.read())
        except OSError as error:
            ended.set_result(error)

    async with open_tunnel(read_all) as tunnel:
        reader, writer, forwarding = await tunnel.connect()
        writer.write(b"half")
        await has_begun.wait()
        tunnel.client.close()
        assert isinstance(await ended, ConnectionResetError)
        with pytest.raises(SwarmError):
            await forwarding
        with pytest.raises(ConnectionResetError):
            await reader.read()
        writer.close()


async def test_closed_port_is_an_error() -> None:
    async with open_tunnel(answer_after_end) as tunnel:
        tunnel.port = 1
        _, writer, forwarding = await tunnel.connect()
        with pytest.raises(SwarmError, match="Nothing listens on port 1 in the task"):
            await forwarding
        writer.close()


async def test_check_makes_no_connection() -> None:
    seen: list[bytes] = []

    async def note(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        seen.append(await reader.read())

    async with open_tunnel(note) as tunnel:
        await asyncio.to_thread(check_forwarding, tunnel.client, "t1", tunnel.port)
        _, writer, forwarding = await tunnel.connect()
        writer.write(b"first")
        writer.close()
        await forwarding
    assert seen == [b"first"]


@pytest.mark.parametrize("task", [Started("c1", 0, 0), Started("c1", 1, 0, netns="/proc/0/ns/net")])
async def test_ended_task_never_leads_to_the_nodes_ports(task: Started) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as on_node,
        pytest.raises(RuntimeFailed, match="The task has ended"),
    ):
        await connect_to_task(task, on_node.getsockname()[1])
