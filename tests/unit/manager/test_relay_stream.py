"""Tests for a follower's relay stream while the leader is unreachable."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersServicer, add_ManagersServicer_to_server
from swarm.manager.transport import RelayStream
from tests.support.waiting import WAIT_S


class Leader(ManagersServicer):
    def __init__(self) -> None:
        self.heard = asyncio.Event()

    async def Relay(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.RelayBatch], context: Any
    ) -> api.RelaySummary:
        async for _ in request_iterator:
            self.heard.set()
        return api.RelaySummary()


async def test_reconnects_to_an_absent_leader_are_rate_limited(tmp_path: Path) -> None:
    address, calls = f"unix:{tmp_path}/leader", 0

    def open_channel(target: str) -> grpc.aio.Channel:
        nonlocal calls
        calls += 1
        return grpc.aio.insecure_channel(target)

    relay = RelayStream(lambda _: address, open_channel)
    began = time.monotonic()
    for _ in range(100):
        relay.send(2, api.RelayBatch())
        await asyncio.sleep(0.002)
    # Each attempt is followed by a pause of at least 0.1 s, however slow this machine is.
    assert calls <= 1 + (time.monotonic() - began) / 0.1

    leader, server = Leader(), grpc.aio.server()
    add_ManagersServicer_to_server(leader, server)
    server.add_insecure_port(address)
    await server.start()
    try:
        async with asyncio.timeout(WAIT_S):
            while not leader.heard.is_set():
                relay.send(2, api.RelayBatch())
                await asyncio.sleep(0.01)
    finally:
        await relay.close()
        await server.stop(0)
