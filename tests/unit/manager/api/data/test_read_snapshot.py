"""`backup cp` learns which snapshot the managers have chosen."""

from unittest.mock import AsyncMock, Mock

from swarm import api
from swarm.manager.api.data.backup_targets import BackupTargetMethods
from tests.support.cores.data_cluster import db
from tests.support.cores.shop_releases import app, shop


async def test_first_message_names_the_snapshot():
    (cluster := shop()).deploy(db("g_data:/d"), app("v2"))
    found = cluster.pools.list_snapshots()

    async def dump_snapshot(_node_id: str, request: api.DumpBackupRequest):
        yield api.ReadBackupResponse(data=request.backup_id.encode())

    methods = Mock(store=cluster.store, read=AsyncMock(), find_saved=AsyncMock(return_value=found))
    methods.node_volumes.dump_snapshot = dump_snapshot
    request = api.ReadBackupRequest(name="g", path="data", at_ns=cluster.now_ns)
    first, second = [one async for one in BackupTargetMethods.ReadBackup(methods, request, Mock())]
    assert (first.source, first.data, second.data) == (found[-1], b"", found[-1].id.encode())
