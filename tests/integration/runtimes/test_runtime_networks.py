"""Tests for how runc, Docker and Podman connect real containers to a real router."""

from __future__ import annotations

import pytest

from swarm.worker.runtime import driver
from tests.support.agent.routed_runtime import BACK, FRONT, RoutedRuntime, docker_only, node, sh
from tests.support.conformance.links import (  # noqa: F401
    test_host_shares_the_network_and_none_has_loopback,
    test_task_prepared_before_a_restart_gets_its_links,
)
from tests.support.needs import OCI, needs

__all__ = ["node"]

pytestmark = needs(*OCI)


@docker_only
async def test_docker_network_goes_with_its_last_container(node: RoutedRuntime):
    await node.runtime.prepare(sh("t1", "true", networks=(BACK, FRONT)))
    await node.runtime.prepare(sh("t2", "true", networks=(FRONT,)))
    await node.restart_agent()
    assert await node.list_engine_networks() == {"back", "front"}
    await node.runtime.remove("t1")
    assert await node.list_engine_networks() == {"front"}
    await node.runtime.remove("t2")
    assert await node.list_engine_networks() == set()


@docker_only
async def test_router_error_is_the_reason_for_a_failed_start(node: RoutedRuntime):
    await node.runtime.prepare(sh("t1", "true", networks=(FRONT,)))
    await node.router.close()
    with pytest.raises(driver.RuntimeFailed, match="to network front: the router is closed"):
        await node.runtime.start("t1")
