"""Which agents a manager calls, and through which channels."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import grpc.aio
import pytest

from swarm import api
from swarm.manager.agents import Agents


@pytest.mark.parametrize(
    ("address", "is_called"),
    [
        ("10.0.0.1:4000", True),
        ("[fe80::1%eth0]:4000", True),
        ("node-1.example.com:4000", True),
        ("", False),
        ("/", False),
        ("unix:/run/swarm/swarmd.sock", False),
    ],
)
def test_agent_is_called_only_at_a_host_and_port(address: str, is_called: bool) -> None:
    node = api.Node(id="n", status=api.NodeStatus(state=api.NODE_STATE_READY))
    node.description.images.address = address
    manager = cast("Any", SimpleNamespace(store=SimpleNamespace(nodes=lambda: [node])))
    assert ("n" in Agents(manager, cast("Any", None)).addresses()) == is_called


@pytest.mark.usefixtures("virtual_time")
async def test_polls_share_a_channel_until_it_fails_or_idles() -> None:
    opened: list[AsyncMock] = []
    agents = Agents(cast("Any", None), lambda *_: opened.append(AsyncMock()) or opened[-1])
    failure = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, *[grpc.aio.Metadata()] * 2)
    call = AsyncMock(side_effect=[1, 2, failure, 3])
    for _ in range(4):
        await agents.ask({"n": "n:1"}, call, 1)
        await asyncio.sleep(1.5)
    assert [channel.close.await_count for channel in opened] == [1, 0]
    await asyncio.sleep(1)
    assert [channel.close.await_count for channel in opened] == [1, 1]
