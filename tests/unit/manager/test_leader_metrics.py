"""The leader says if data can't fail over, because a lost standby publishes nothing."""

from unittest.mock import Mock

import pytest

from swarm.manager.leader_metrics import LeaderMetrics
from tests.support.cores.data_cluster import shop
from tests.support.cores.standby_cluster import with_standby


async def list_blocked(cluster) -> list[tuple[str, float]]:
    manager = Mock(store=cluster.store)
    manager.core.consensus.node.status().progress = {}
    manager.core.reserved_resources.return_value = None
    by_name = {one.name: one for one in await LeaderMetrics(manager).collect()}
    return [(one.labels["owner"], one.value) for one in by_name["swarm_failover_blocked"].samples]


@pytest.mark.parametrize("fault", ["lose", "remove_node"])
async def test_dead_or_missing_standby_blocks_the_failover(fault: str) -> None:
    cluster = with_standby()
    assert await list_blocked(cluster) == [("g", 0)]
    getattr(cluster, fault)("b")
    cluster.pass_time(1)
    assert await list_blocked(cluster) == [("g", 1)]


async def test_plain_folder_has_no_series() -> None:
    assert await list_blocked(shop()) == []
