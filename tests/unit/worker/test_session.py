"""Tests that session streams which fail early leak no resources."""

from __future__ import annotations

import asyncio
import gc
import socket
import weakref
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import (
    DispatcherServicer,
    add_DispatcherServicer_to_server,
)
from swarm.worker.core.events import Event, SessionClosed
from swarm.worker.session import ManagerStreams
from tests.support.waiting import WAIT_S


class _Refusing(DispatcherServicer):
    async def Session(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.AgentMessage], context: Any
    ) -> AsyncIterator[api.ManagerMessage]:
        await anext(aiter(request_iterator))
        await context.abort(grpc.StatusCode.UNAVAILABLE, "this manager can't find a leader")
        yield api.ManagerMessage()


def _waiting_for_messages() -> list[asyncio.Task[Any]]:
    """Return gRPC's internal tasks that consume request iterators."""
    return [task for task in asyncio.all_tasks() if "_consume_request_iterator" in repr(task)]


@pytest.mark.parametrize("somebody_listens", [True, False])
async def test_stream_ended_by_the_manager_leaves_nothing(
    tmp_path: Path, somebody_listens: bool
) -> None:
    address = f"unix:{tmp_path}/manager"
    server = grpc.aio.server()
    add_DispatcherServicer_to_server(_Refusing(), server)
    if somebody_listens:
        server.add_insecure_port(address)
    await server.start()
    closed: asyncio.Queue[Event] = asyncio.Queue()
    streams = ManagerStreams(grpc.aio.insecure_channel, closed.put_nowait)
    try:
        streams.connect(1, address)
        streams.send(1, api.AgentMessage())
        event = await asyncio.wait_for(closed.get(), WAIT_S)
        assert isinstance(event, SessionClosed)
        if waiting := _waiting_for_messages():
            await asyncio.wait(waiting, timeout=WAIT_S)
        assert _waiting_for_messages() == []
    finally:
        await streams.close(0)
        await server.stop(0)


async def test_abandoned_stream_is_freed_without_a_collection(tmp_path: Path) -> None:
    """Its connection stays open until then, and a manager accepts only so many."""
    opened, freed = asyncio.Event(), asyncio.Event()

    def open_channel(address: str) -> grpc.aio.Channel:
        channel = grpc.aio.insecure_channel(address)
        weakref.finalize(channel, freed.set)
        opened.set()
        return channel

    streams = ManagerStreams(open_channel, lambda _: None)
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / "manager"))
        silent.listen()
        gc.disable()
        try:
            streams.connect(1, f"unix:{tmp_path}/manager")
            await opened.wait()
            streams.disconnect(1)
            await asyncio.wait_for(freed.wait(), WAIT_S)
        finally:
            gc.enable()
