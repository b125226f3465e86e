"""The server of a build's session, with the gRPC library as its client."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import grpc
import grpc.aio
import pytest

from swarm.api.v1.buildkit_pb2 import BuildkitBytes as Data
from swarm.host.background import cancel_and_wait
from swarm.host.sockets.unix_path import short_path
from swarm.worker.builds.grpc_server import Call, CallError, GrpcServer


class Session:
    def __init__(self) -> None:
        self.channel: grpc.aio.Channel
        self.is_waiting, self.has_ended = asyncio.Event(), asyncio.Event()

    def open_call(self, name: str, *headers: tuple[str, str]) -> grpc.aio.StreamStreamCall:
        return self.channel.stream_stream(f"/test/{name}")(metadata=headers)

    async def repeat(self, call: Call) -> None:
        async for message in call.receive_all(Data):
            await call.send_all([message, Data(), message])

    async def refuse(self, call: Call) -> None:
        raise CallError(grpc.StatusCode.NOT_FOUND, f"für 100%\n{len(dict(call.headers)['paths'])}")

    async def wait(self, call: Call) -> None:
        self.is_waiting.set()
        try:
            await asyncio.Future()
        finally:
            self.has_ended.set()


@pytest.fixture
async def session(tmp_path: Path) -> AsyncIterator[Session]:
    session = Session()
    handlers = {f"/test/{name}": getattr(session, name) for name in ("repeat", "refuse", "wait")}

    async def serve() -> None:
        sock, _ = await asyncio.get_running_loop().sock_accept(listener)
        await GrpcServer(*await asyncio.open_connection(sock=sock), handlers).serve()

    async with AsyncExitStack() as stack:
        path = stack.enter_context(short_path(tmp_path / "socket"))
        listener = stack.enter_context(socket.create_server(str(path), family=socket.AF_UNIX))
        listener.setblocking(False)
        stack.push_async_callback(cancel_and_wait, asyncio.create_task(serve()))
        session.channel = await stack.enter_async_context(grpc.aio.insecure_channel(f"unix:{path}"))
        yield session


async def check_repeats(session: Session) -> None:
    call = session.open_call("repeat")
    for size in (1, 20_000, 3 << 20):
        await call.write(sent := Data(data=bytes(size)).SerializeToString())
        assert [await call.read() for _ in range(3)] == [sent, b"", sent]
    await call.done_writing()
    assert await call.code() == grpc.StatusCode.OK


async def test_messages_may_be_larger_than_a_window(session: Session) -> None:
    await asyncio.gather(check_repeats(session), check_repeats(session))


async def test_error_has_its_code_and_text(session: Session) -> None:
    call = session.open_call("refuse", ("paths", "a" * 100_000))
    assert await call.code() == grpc.StatusCode.NOT_FOUND
    assert await call.details() == "für 100%\n100000"
    assert await session.open_call("other").code() == grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.parametrize("content", [b"\xff", bytes(5 << 20)], ids=["invalid", "large"])
async def test_bad_message_ends_only_its_call(session: Session, content: bytes) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match="a message is"):
        await session.channel.unary_unary("/test/repeat")(content)
    await check_repeats(session)


async def test_call_that_reads_nothing_holds_up_no_other(session: Session) -> None:
    stalled = session.channel.unary_unary("/test/wait")(bytes(1 << 20))
    await session.is_waiting.wait()
    await check_repeats(session)
    stalled.cancel()
    await session.has_ended.wait()


async def test_closed_connection_cancels_its_calls(session: Session) -> None:
    call = session.open_call("wait")
    await session.is_waiting.wait()
    await session.channel.close()
    await session.has_ended.wait()
    assert call.done()
