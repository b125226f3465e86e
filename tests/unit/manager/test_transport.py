"""Tests for the Raft transport between managers, over a real socket."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.raft_pb2_grpc import RaftServicer, add_RaftServicer_to_server
from swarm.manager.transport import Outbox, Transport, next_pause_s
from tests.support.waiting import WAIT_S


class Peer(RaftServicer):
    """A fake peer that accepts a snapshot once `may_take` is set."""

    def __init__(self) -> None:
        self.streams: asyncio.Queue[None] = asyncio.Queue()
        self.snapshot_begins = asyncio.Event()
        self.may_take = asyncio.Event()
        self.refuses = False

    async def Stream(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.RaftBatch], context: Any
    ) -> api.RaftStreamSummary:
        self.streams.put_nowait(None)
        async for _ in request_iterator:
            pass
        return api.RaftStreamSummary()

    async def SendSnapshot(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.SnapshotChunk], context: Any
    ) -> api.SnapshotReceipt:
        self.snapshot_begins.set()
        if self.refuses:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the snapshot finds no room")
        await self.may_take.wait()
        return api.SnapshotReceipt(accepted=[chunk async for chunk in request_iterator][-1].last)


@pytest.fixture
async def peer(tmp_path: Path) -> AsyncIterator[tuple[Peer, str]]:
    servicer, address = Peer(), f"unix:{tmp_path}/peer"
    server = grpc.aio.server()
    add_RaftServicer_to_server(servicer, server)
    server.add_insecure_port(address)
    await server.start()
    yield servicer, address
    await server.stop(0)


@pytest.fixture
async def transport(peer: tuple[Peer, str]) -> AsyncIterator[Transport]:
    """Yield a transport that is connected to the fake peer with raft id 2."""
    transport = Transport(
        1, "", lambda: 1, grpc.aio.insecure_channel, lambda _: None, lambda *_: None
    )
    transport.set_members([api.Member(raft_id=2, address=peer[1])])
    yield transport
    await transport.close()


# Raft stops replicating to a follower until the outcome of its snapshot is reported.


async def test_snapshot_transfer_survives_certificate_renewal(
    peer: tuple[Peer, str], transport: Transport
) -> None:
    other, _ = peer
    async with asyncio.timeout(WAIT_S):
        await other.streams.get()
        sending = asyncio.create_task(transport.send_snapshot(api.Message(to=2), iter([b"rows"])))
        await other.snapshot_begins.wait()
        transport.reconnect()
        await other.streams.get()
        other.may_take.set()
        assert await sending


async def test_snapshot_read_error_is_raised(peer: tuple[Peer, str], transport: Transport) -> None:
    def damaged() -> Iterator[bytes]:
        yield b"rows"
        raise OSError("the disk failed")

    peer[0].may_take.set()
    with pytest.raises(OSError, match="the disk failed"):
        await transport.send_snapshot(api.Message(to=2), damaged())


async def test_a_snapshot_that_is_refused_is_not_delivered(
    peer: tuple[Peer, str], transport: Transport
) -> None:
    peer[0].refuses = True
    assert not await transport.send_snapshot(api.Message(to=2), iter([b"x" * 100_000] * 100))


@pytest.mark.parametrize("turns", range(12))
async def test_close_finishes_while_a_peer_rejects_the_stream(turns: int) -> None:
    """A removed manager stops at the first rejection, and the next can arrive in any loop turn."""
    call = AsyncMock(cancel=Mock())
    call.code.return_value = grpc.StatusCode.FAILED_PRECONDITION
    channel = Mock(close=AsyncMock())
    channel.stream_unary.return_value = Mock(return_value=call)
    transport = Transport(1, "", lambda: 1, lambda _: channel, lambda _: None, lambda *_: None)
    transport.set_members([api.Member(raft_id=2, address="peer")])
    for _ in range(turns):
        await asyncio.sleep(0)
    async with asyncio.timeout(WAIT_S):
        await transport.close()


async def test_closed_transport_keeps_no_introduced_peer(
    peer: tuple[Peer, str], transport: Transport
) -> None:
    """The listeners stop after the transport, so a peer can still introduce itself."""
    transport.introduce_peer(3, peer[1])
    await transport.close()
    transport.introduce_peer(2, peer[1])
    assert not [task for task in asyncio.all_tasks() if task.get_name().startswith("raft-peer")]


def test_backoff_resets_after_long_lived_stream() -> None:
    """Old failures must not slow a reconnect, because one second of silence starts an election."""
    pause_s, pauses = 0.0, list[float]()
    for lived_s in (0.01, 0.01, 0.01, 0.01, 0.01, 0.01, 3600, 0.01):
        pauses.append(pause_s := next_pause_s(pause_s, lived_s))
    assert pauses == [0.1, 0.2, 0.4, 0.8, 1.0, 1.0, 0.1, 0.2]


async def test_commit_batching_delay_starts_at_each_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each empty append gets its own batching delay.

    If it reused an earlier timer, a write every 4 ms would cause many separate messages.
    """
    timers = list[asyncio.TimerHandle]()
    loop = asyncio.get_running_loop()
    call_later = loop.call_later

    def noted(*args: Any) -> asyncio.TimerHandle:
        timers.append(call_later(*args))
        return timers[-1]

    monkeypatch.setattr(loop, "call_later", noted)
    outbox = Outbox()
    for index in (1, 2):
        outbox.put(api.Message(type=api.MSG_APP, commit=index))
        outbox.put(api.Message(type=api.MSG_APP, entries=[api.Entry(index=index + 1)]))
        assert len((await outbox.next_batch()).messages) == 2
    assert len(timers) == 2
    assert all(timer.cancelled() for timer in timers)


async def test_message_larger_than_the_outbox_goes_out() -> None:
    """If a large entry were always dropped, no later entry could ever be committed."""
    outbox = Outbox()
    assert outbox.put(api.Message(entries=[api.Entry(index=1, data=bytes(20 << 20))]))
    assert not outbox.put(api.Message(entries=[api.Entry(index=2)])), "too much waits"
    assert len((await outbox.next_batch()).messages) == 1
    assert outbox.put(api.Message(entries=[api.Entry(index=2)]))


async def test_only_a_repeated_acknowledgement_waits() -> None:
    """A follower answers each new commit index, which tells the leader nothing new."""
    outbox = Outbox()

    async def is_sent_now(**fields: Any) -> bool:
        outbox.put(api.Message(type=api.MSG_APP_RESP, **fields))
        is_urgent = outbox.filled.is_set()
        assert len((await outbox.next_batch()).messages) == 1
        return is_urgent

    assert await is_sent_now(term=1, index=5)
    assert not await is_sent_now(term=1, index=5)
    assert await is_sent_now(term=1, index=6)
    assert await is_sent_now(term=2, index=6)
    assert await is_sent_now(term=2, index=6, reject=True)
    assert await is_sent_now(term=2, index=6, reject=True)
    outbox.clear()  # The first one may have been lost with its connection.
    assert await is_sent_now(term=2, index=6)
