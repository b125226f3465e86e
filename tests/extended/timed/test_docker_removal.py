"""Docker doesn't wait for the network plugin of an agent that has ended."""

from __future__ import annotations

import asyncio

from tests.support.agent.routed_runtime import BACK, FRONT, RoutedRuntime, docker_only, node, sh

__all__ = ["node"]


@docker_only
async def test_removal_without_an_agent_is_not_delayed(node: RoutedRuntime):
    await node.runtime.prepare(sh("t1", "sleep 600", networks=(BACK, FRONT)))
    await node.runtime.start("t1")
    assert await node.count_links() == 2
    assert await node.list_engine_networks() == {"back", "front"}
    # Docker would retry each of several calls to a dead network plugin for 15 s.
    async with asyncio.timeout(25):
        await node.remove_without_agent()
    assert await node.list_engine_networks() == set()
