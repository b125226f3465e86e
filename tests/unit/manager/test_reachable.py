"""Tests for which managers the leader reports as reachable."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import grpc.aio
import pytest

from swarm.manager.core.consensus.consensus import Timing
from swarm.manager.core.store import Store
from swarm.manager.manager import Manager


@pytest.mark.usefixtures("virtual_time")
async def test_manager_with_a_recent_message_is_reachable() -> None:
    """Raft marks peers as inactive at each quorum check, and replies can take several ticks."""
    ticked = asyncio.Event()
    consensus = SimpleNamespace(timing=Timing(heartbeat_ticks=2, election_ticks=3))
    core = SimpleNamespace(
        store=Store(), raft_id=1, leading=True, reachable_members=lambda: heard, consensus=consensus
    )
    heard = frozenset({1, 2, 3})

    def handle_all(*_: object) -> list[object]:
        nonlocal heard
        heard = frozenset({1})
        ticked.set()
        return []

    core.handle_all = handle_all
    nothing = cast("Any", None)
    manager = Manager(cast("Any", core), nothing, "", grpc.aio.insecure_channel, nothing, nothing)
    ticking = asyncio.create_task(manager._run_ticker())
    async with asyncio.timeout(5):
        for _ in range(3):
            await ticked.wait()
            assert manager.reachable_members() == {1, 2, 3}
            ticked.clear()
        await ticked.wait()
    assert manager.reachable_members() == {1}
    ticking.cancel()
