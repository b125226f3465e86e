"""A snapshot takes the place of a backup only if no backup can be what the user means."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from swarm import api
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.data.backup_targets import BackupTargetMethods
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import add_target, db
from tests.support.cores.shop_releases import app, shop


class Methods(BackupTargetMethods):
    """The nodes list their snapshots, and no target answers."""

    store = None

    def __init__(self, cluster) -> None:
        self.store, self.read, self._may_see = cluster.store, AsyncMock(), Mock(return_value=True)
        listed = AsyncMock(return_value=(cluster.pools.list_snapshots(), []))
        self.node_volumes = Mock(list_snapshots=listed)
        self._read_repository = AsyncMock(side_effect=FailedPrecondition("The target is down."))


@pytest.fixture
def cluster():
    (made := shop()).deploy(db("g_data:/d"), app("v2"))
    return made


async def find(cluster, **fields) -> list[api.VolumeBackup]:
    return await Methods(cluster).find_saved(api.CreateTransferRequest(name="g", **fields))


async def test_latest_snapshot_is_only_for_a_cluster_without_targets(cluster):
    (snapshot,) = await find(cluster)
    for name in ("one", "two"):
        add_target(cluster, f"s3:host/{name}", name)
        row = copy_with(cluster.store.get_by_name(api.BackupTarget, name), is_default=False)
        cluster.propose(lambda draft, row=row: draft.replace(row))
    with pytest.raises(InvalidRequest, match="Name one of one, two with --target"):
        await find(cluster)
    assert await find(cluster, at_ns=cluster.now_ns) == [snapshot]
    assert await find(cluster, backup_id=snapshot.id) == [snapshot]
    request = api.ListBackupsRequest(name="g", with_snapshots=True)
    answer = await Methods(cluster).ListBackups(request, Mock())
    assert (answer.snapshots, "--target" in answer.errors[0]) == ([snapshot], True)


async def test_time_takes_no_old_snapshot_in_place_of_an_unreachable_backup(cluster):
    add_target(cluster, schedule="manual")
    early_ns = cluster.now_ns
    cluster.skip_hours(24)
    assert await find(cluster, at_ns=cluster.now_ns)
    assert cluster.transfer("backup").error == ""
    assert await find(cluster, at_ns=early_ns)
    with pytest.raises(InvalidRequest, match=r"The target is down.* by its ID"):
        await find(cluster, at_ns=cluster.now_ns)


async def test_older_nodes_are_no_error_of_the_list(cluster):
    agents = MagicMock(ask=AsyncMock(return_value={}))
    nodes, datasets = NodeVolumes(agents), [cluster.dataset()]
    _, errors = await nodes.list_snapshots(cluster.store, datasets)
    assert errors == ["Node a didn't list its snapshots."]
    older = Mock(
        wraps=cluster.store, cluster=lambda: copy_with(cluster.store.cluster(), feature_level=5)
    )
    assert await nodes.list_snapshots(older, datasets) == ([], [])
