"""Tests for the message with which a manager exits after a fatal error."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import grpc.aio

from swarm.manager.core import events as ev
from swarm.manager.core.store import Store
from swarm.manager.core.store.objects import UnknownOperation
from swarm.manager.manager import Manager
from tests.support.waiting import WAIT_S


async def test_log_of_newer_swarmd_is_not_an_internal_error() -> None:
    """This happens if swarmd is downgraded before a snapshot was saved."""

    def handle_all(*_: object) -> None:
        raise UnknownOperation("log entry 7: update swarmd on this node")

    said: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    core = SimpleNamespace(store=Store(), raft_id=1, handle_all=handle_all)
    nothing = cast("Any", None)
    manager = Manager(
        cast("Any", core), nothing, "", grpc.aio.insecure_channel, nothing, said.set_result
    )
    manager.submit(ev.Tick())
    async with asyncio.timeout(WAIT_S):
        assert await said == "log entry 7: update swarmd on this node"
