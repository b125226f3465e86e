"""Tests that calls which share one stream to the leader don't affect each other."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import (
    ControlServicer,
    ControlStub,
    add_ControlServicer_to_server,
)
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.calls import CallStream, ControlWithCalls
from swarm.manager.api.calls.forwarding import Forwarding
from swarm.manager.api.calls.interceptor import Interceptor
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.errors import Unavailable
from swarm.model.calls.rejections import ErrorKind, rejection_of
from tests.support.users import ROOT
from tests.support.waiting import WAIT_S


async def check_nothing(context: object, method: str) -> None:
    """Allow every call."""


class Leader(ControlServicer):
    """A fake leader that answers every request except those for "never" and "twice"."""

    def __init__(self) -> None:
        self.turn = 0
        # Counts the calls that started in each iteration of the event loop.
        self.begun: Counter[int] = Counter()
        self.given_up = asyncio.Event()

    async def GetService(self, request: api.GetServiceRequest, context: Any) -> Any:  # type: ignore[override]
        self.begun[self.turn] += 1
        if request.reference == "twice":
            raise InvalidRequest("any words", kind=ErrorKind.AMBIGUOUS, subject="service é")
        if request.reference == "never":
            try:
                await asyncio.Event().wait()
            finally:
                self.given_up.set()
        return api.GetServiceResponse()

    async def GetImage(self, request: api.GetImageRequest, context: Any) -> Any:  # type: ignore[override]
        return api.GetImageResponse(config=bytes(31 << 20))


class Ended(ControlServicer):
    """A fake manager that ends each stream with a given status after the first message."""

    def __init__(self, code: grpc.StatusCode) -> None:
        self._code = code

    async def Calls(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.CallBatch], context: Any
    ) -> AsyncIterator[api.CallAnswerBatch]:
        await anext(aiter(request_iterator))
        await context.abort(self._code, "that is why")
        yield api.CallAnswerBatch()


Serve = Callable[[object], Awaitable[str]]


@pytest.fixture
async def serve(tmp_path: Path) -> AsyncIterator[Serve]:
    """Yield a function that serves a control API and returns its address."""
    servers: list[grpc.aio.Server] = []

    async def start(servicer: object) -> str:
        address = f"unix:{tmp_path}/{len(servers)}"
        server = grpc.aio.server(interceptors=[Interceptor(check_nothing)])
        add_ControlServicer_to_server(cast("ControlServicer", servicer), server)
        server.add_insecure_port(address)
        await server.start()
        servers.append(server)
        return address

    yield start
    for server in servers:
        await server.stop(0)


def get(reference: str = "web") -> api.GetServiceRequest:
    return api.GetServiceRequest(reference=reference)


async def codes_of(calls: list[Awaitable[object]]) -> list[grpc.StatusCode]:
    async with asyncio.timeout(WAIT_S):
        answers = await asyncio.gather(*calls, return_exceptions=True)
    return [
        a.code() if isinstance(a, grpc.aio.AioRpcError) else grpc.StatusCode.OK for a in answers
    ]


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_error_keeps_its_kind_and_subject(serve: Serve, is_forwarded: bool) -> None:
    address = await serve(ControlWithCalls(Leader(), check_nothing))
    async with grpc.aio.insecure_channel(address) as channel:
        calls = CallStream(channel)
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await ControlStub(calls if is_forwarded else channel).GetService(get("twice"))  # type: ignore[arg-type]
        await calls.close()
    received = rejection_of(raised.value)
    assert (received.kind, received.subject) == (ErrorKind.AMBIGUOUS, "service é")


async def test_oversized_call_fails_without_affecting_others(serve: Serve) -> None:
    address = await serve(ControlWithCalls(Leader(), check_nothing))
    async with grpc.aio.insecure_channel(address) as channel:
        calls = CallStream(channel)
        leader = ControlStub(calls)  # type: ignore[arg-type]
        asked: list[Awaitable[object]] = [leader.GetService(get()) for _ in range(20)]
        # One request and one response exceed the message size limit.
        asked.append(leader.GetService(get("x" * (5 << 20))))
        asked.append(leader.GetImage(api.GetImageRequest()))
        asked += [leader.GetService(get()) for _ in range(20)]
        codes = await codes_of(asked)
        await calls.close()
    too_large = grpc.StatusCode.RESOURCE_EXHAUSTED
    assert [n for n, code in enumerate(codes) if code is too_large] == [20, 21]
    assert Counter(codes) == {grpc.StatusCode.OK: 40, too_large: 2}


class AtOnce(ControlServicer):
    """A fake manager that waits for `count` calls and answers them all in one message."""

    def __init__(self, count: int) -> None:
        self._count = count

    async def Calls(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.CallBatch], context: Any
    ) -> AsyncIterator[api.CallAnswerBatch]:
        answers = api.CallAnswerBatch()
        async for batch in request_iterator:
            answers.answers.extend(api.CallAnswer(number=call.number) for call in batch.calls)
            if len(answers.answers) == self._count:
                yield answers


async def test_thousands_of_calls_block_neither_event_loop(serve: Serve) -> None:
    leader = Leader()
    answered: Counter[int] = Counter()

    async def count_turns() -> None:
        while True:
            leader.turn += 1
            await asyncio.sleep(0)

    async def ask(control_api: Any) -> None:
        await control_api.GetService(get())
        answered[leader.turn] += 1

    counting = asyncio.create_task(count_turns())
    for servicer in (ControlWithCalls(leader, check_nothing), AtOnce(500)):
        async with grpc.aio.insecure_channel(await serve(servicer)) as channel:
            calls = CallStream(channel)
            await codes_of([ask(ControlStub(calls)) for _ in range(500)])  # type: ignore[arg-type]
            await calls.close()
    counting.cancel()
    assert (leader.begun.total(), answered.total()) == (500, 1000)
    assert max([*leader.begun.values(), *answered.values()]) < 200


async def test_timed_out_call_is_cancelled_on_the_manager(serve: Serve) -> None:
    leader = Leader()
    address = await serve(ControlWithCalls(leader, check_nothing))
    async with grpc.aio.insecure_channel(address) as channel, asyncio.timeout(WAIT_S):
        calls = CallStream(channel)
        stub = ControlStub(calls)  # type: ignore[arg-type]
        await stub.GetService(get())  # On an open stream, a call is sent before it can time out.
        late = stub.GetService(get("never"), timeout=0.2)
        assert await codes_of([late]) == [grpc.StatusCode.DEADLINE_EXCEEDED]
        await leader.given_up.wait()
        await calls.close()


async def test_a_message_that_can_not_be_read_ends_the_stream(serve: Serve) -> None:
    address = await serve(ControlWithCalls(Leader(), check_nothing))
    async with grpc.aio.insecure_channel(address) as channel, asyncio.timeout(WAIT_S):
        stream: Any = channel.stream_stream("/swarm.api.v1.Control/Calls")()
        await stream.write(b"\xff")
        assert await stream.code() is grpc.StatusCode.INTERNAL


@pytest.mark.parametrize(
    ("ended", "said"),
    [
        (grpc.StatusCode.INTERNAL, grpc.StatusCode.UNAVAILABLE),
        (grpc.StatusCode.CANCELLED, grpc.StatusCode.UNAVAILABLE),
        (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.PERMISSION_DENIED),
    ],
)
async def test_only_rejected_stream_passes_its_status_to_calls(
    serve: Serve, ended: grpc.StatusCode, said: grpc.StatusCode
) -> None:
    """If a broken stream leaves a call's outcome unknown, the call must be retryable."""
    async with grpc.aio.insecure_channel(await serve(Ended(ended))) as channel:
        leader = ControlStub(CallStream(channel))  # type: ignore[arg-type]
        assert await codes_of([leader.GetService(get()) for _ in range(3)]) == [said] * 3


class Hung:
    """A fake channel that accepts no data until `awake` is set."""

    def __init__(self) -> None:
        self.is_asked = asyncio.Event()
        self.awake = asyncio.Event()
        self.taken: asyncio.Queue[int] = asyncio.Queue()

    def __getattr__(self, name: str) -> Any:
        return lambda *_, **__: lambda: self

    async def write(self, batch: api.CallBatch) -> None:
        self.is_asked.set()
        await self.awake.wait()
        for call in batch.calls:
            self.taken.put_nowait(call.number)

    async def __aiter__(self) -> AsyncIterator[api.CallAnswerBatch]:
        await asyncio.Event().wait()
        yield api.CallAnswerBatch()

    def cancel(self) -> None: ...


async def test_abandoned_calls_are_not_sent_to_resumed_manager() -> None:
    channel = Hung()
    calls = CallStream(cast("grpc.aio.Channel", channel))
    leader = ControlStub(calls)  # type: ignore[arg-type]
    async with asyncio.timeout(WAIT_S):
        first = asyncio.ensure_future(leader.GetService(get()))
        await channel.is_asked.wait()
        late = leader.GetService(get(), timeout=0.01)
        assert await codes_of([late]) == [grpc.StatusCode.DEADLINE_EXCEEDED]
        last = asyncio.ensure_future(leader.GetService(get()))
        await asyncio.sleep(0)
        channel.awake.set()
        assert [await channel.taken.get() for _ in range(2)] == [1, 3]
        await calls.close()
        assert await codes_of([first, last]) == [grpc.StatusCode.UNAVAILABLE] * 2


class Follower:
    """A fake follower that forwards requests and records the channels that it opens."""

    def __init__(self, leader: str) -> None:
        self.core = SimpleNamespace(is_leader_ready=False, leader=2, raft_id=1)
        self.is_open: dict[grpc.aio.Channel, bool] = {}
        # Records the leaders that got a request. Manager 2 takes over after the first request.
        self.leaders: asyncio.Queue[int] = asyncio.Queue()
        self.forwarding = Forwarding(cast("Any", self), self._open)
        self._address = leader

    def _open(self, address: str) -> grpc.aio.Channel:
        channel = grpc.aio.insecure_channel(address)
        self.is_open[channel] = True
        close = channel.close

        async def noted(grace: float | None = None) -> None:
            await close(grace)
            self.is_open[channel] = False

        channel.close = noted  # type: ignore[method-assign]
        return channel

    def member_address(self, raft_id: int) -> str:
        self.leaders.put_nowait(raft_id)
        self.core.leader = 2
        return self._address

    async def role_change(self, timeout_s: float) -> None:
        await asyncio.sleep(timeout_s)

    async def ask(self, reference: str = "web") -> object:
        context = CallContext(ROOT, deadline=time.monotonic() + 10 * WAIT_S)
        return await self.forwarding.on_leader(
            context, get(reference), cast("Any", None), "GetService"
        )


async def test_hung_leader_is_dropped_on_simultaneous_election(
    serve: Serve,
) -> None:
    follower = Follower(await serve(ControlWithCalls(Leader(), check_nothing)))
    follower.core.leader = 3
    asking = asyncio.create_task(follower.ask("never"))
    async with asyncio.timeout(WAIT_S):  # shorter than the timeout of a forwarded call
        assert [await follower.leaders.get() for _ in range(2)] == [3, 2]
    asking.cancel()
    await asyncio.gather(asking, return_exceptions=True)
    await follower.forwarding.close()


async def test_one_connection_is_left_after_a_certificate_was_renewed(serve: Serve) -> None:
    follower = Follower(await serve(ControlWithCalls(Leader(), check_nothing)))
    async with asyncio.timeout(WAIT_S):
        await follower.ask()
        follower.forwarding.reconnect()
        await asyncio.gather(*(follower.ask() for _ in range(5)))
        assert list(follower.is_open.values()) == [False, True]
        await follower.forwarding.close()
        with pytest.raises(Unavailable, match="is stopping"):
            await follower.ask()
    assert list(follower.is_open.values()) == [False, False]
