"""A restore doesn't read the repository again for the backup that its dry run has chosen."""

from unittest.mock import AsyncMock, Mock

from swarm import api
from swarm.manager.api.data.transfers import TransferMethods
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import shop


class Methods(TransferMethods):
    store = None

    def __init__(self, cluster, backups: list[api.VolumeBackup]) -> None:
        self.store, self._previewed = cluster.store, {}
        self.manager, self.node_volumes = AsyncMock(), AsyncMock()
        self.is_done, self.check_dry_run = Mock(return_value=False), Mock()
        self.find_saved = AsyncMock(return_value=backups)
        self.restored: list[api.VolumeBackup] = []

    async def commit(self, _caller, _request_id, build) -> None:
        self.restored += [change.create.transfer.backup for change in build().changes]

    async def count_reads(self, request: api.CreateTransferRequest) -> int:
        self.find_saved.reset_mock()
        await self.CreateTransfer.__wrapped__(self, request, api.Caller())
        return self.find_saved.await_count


async def test_only_the_previewed_backup_needs_no_second_read() -> None:
    cluster = shop()
    older, newer = (cluster.transfer("backup").backup for _ in range(2))
    methods = Methods(cluster, [older, newer])
    request = api.CreateTransferRequest(request_id="r", kind=api.TRANSFER_KIND_RESTORE, name="g")
    chosen = copy_with(request, backup_id=newer.id)
    for _ in range(2):
        assert await methods.count_reads(copy_with(chosen, dry_run=True)) == 1
    assert await methods.count_reads(request) == 1
    assert await methods.count_reads(copy_with(request, backup_id=older.id)) == 1
    assert [await methods.count_reads(chosen) for _ in range(2)] == [0, 1]
    assert methods.restored == [newer, older, newer, newer]
