"""Tests for attachments whose client or manager disconnects."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import cast
from unittest.mock import AsyncMock, MagicMock

import grpc.aio

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import (
    DispatcherServicer,
    DispatcherStub,
    add_DispatcherServicer_to_server,
)
from swarm.host.keepalive import CHANNEL_KEEPALIVE
from swarm.worker.attach import Call, attach
from swarm.worker.runtime.driver import Attachment, Exit, LogLine
from tests.support.fakes.runtime import FakeRuntime
from tests.support.waiting import WAIT_S


class Loud:
    """A fake process that writes output forever."""

    tty, stdin = False, True

    async def output(self) -> AsyncIterator[LogLine]:
        while True:
            yield LogLine("stdout", 0, bytes(10_000))
            await asyncio.sleep(0)

    async def close(self) -> None:
        pass


class Runtime(FakeRuntime):
    async def attach(self, task_id: str) -> Attachment | None:
        return cast("Attachment", Loud())


REQUEST = api.AttachRequest(id="a1", task_id="t1")


async def test_detach_during_output_is_no_runtime_error() -> None:
    left = asyncio.Event()

    class Left:
        def add_done_callback(self, _: object) -> None:
            pass

        async def write(self, output: api.AttachOutput) -> None:
            if output.HasField("stdout"):
                left.set()
                raise asyncio.InvalidStateError("RPC already finished.")

        async def read(self) -> object:
            await left.wait()
            return grpc.aio.EOF

    faults: list[Exception] = []

    def words(error: Exception) -> str:
        faults.append(error)
        return ""

    await asyncio.wait_for(attach(Runtime(), REQUEST, cast("Call", Left()), words), WAIT_S)
    assert not faults


async def test_interrupted_task_does_not_report_success() -> None:
    runtime, sent = AsyncMock(logs=MagicMock(return_value=AsyncMock())), asyncio.Event()
    runtime.attach.return_value, runtime.wait.return_value = None, Exit(0, 0)
    call = AsyncMock(add_done_callback=MagicMock(), read=sent.wait)
    call.done_writing.side_effect = sent.set
    await asyncio.wait_for(attach(runtime, REQUEST, call, str, lambda: "a reboot"), WAIT_S)
    call.write.assert_called_with(api.AttachOutput(exit=api.AttachExit(message="a reboot")))


async def test_task_does_not_wait_for_vanished_manager() -> None:
    shown, gone = asyncio.Event(), asyncio.Event()

    class Manager(DispatcherServicer):
        async def Attach(  # type: ignore[override]
            self, outputs: AsyncIterator[api.AttachOutput], _: object
        ) -> AsyncIterator[api.AttachInput]:
            async for _output in outputs:
                shown.set()
            yield api.AttachInput()

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while not gone.is_set() and (data := await reader.read(1 << 16)):
                writer.write(data)
            await asyncio.Event().wait()
        finally:
            writer.transport.abort()

    async def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        further = await asyncio.open_connection("127.0.0.1", port)
        cables.append(asyncio.create_task(pass_on(reader, further[1])))
        cables.append(asyncio.create_task(pass_on(further[0], writer)))

    cables: list[asyncio.Task[None]] = []
    server = grpc.aio.server()
    add_DispatcherServicer_to_server(Manager(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    between = await asyncio.start_server(accepted, "127.0.0.1", 0)
    target = f"127.0.0.1:{between.sockets[0].getsockname()[1]}"
    sooner = [(name, min(value, 1000)) for name, value in CHANNEL_KEEPALIVE]
    try:
        async with grpc.aio.insecure_channel(target, options=sooner) as channel:
            call = DispatcherStub(channel).Attach()
            attached = asyncio.create_task(attach(Runtime(), REQUEST, call, str))
            await asyncio.wait_for(shown.wait(), WAIT_S)
            between.close()
            gone.set()
            await asyncio.wait_for(attached, WAIT_S)
    finally:
        for cable in cables:
            cable.cancel()
        await asyncio.gather(*cables, return_exceptions=True)
        await server.stop(0)
