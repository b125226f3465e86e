"""The model of backups: the rows that a user knows to be in a target.

Rows are only ever added to a volume. So a later backup of the same data has all rows of an earlier
one, and expiring the earlier one loses none.
"""

from __future__ import annotations

from collections.abc import Iterable

from simulator.world.repositories import Snapshot
from tests.support.stories.cluster import StoryCluster
from tests.support.stories.memory import rows_in


class BackupLostError(AssertionError):
    pass


class Backups:
    def __init__(self, world: StoryCluster) -> None:
        self._world = world
        self._pruned_ids: set[str] = set()
        # The ids of the backups that copies of the cluster have made.
        self._foreign_ids: set[str] = set()

    def check(self) -> None:
        """Check that no backed-up row is gone, and that the backups that we show are there."""
        repositories = self._world.repositories
        listed = repositories.list_all()
        made = (one for one in repositories.history if one.backup.id not in self._pruned_ids)
        if lost := _read_rows(made) - _read_rows(listed):
            raise BackupLostError(f"These rows were backed up, and have expired: {sorted(lost)}")
        # A backup in progress has expired the previous one, and an older state doesn't know that.
        is_known = self._world.store.incarnation == 1 and not self._has_unrecorded()
        ids = {one.backup.id for one in listed}
        for shown in self._world.client.backup_targets.list_coverage() if is_known else ():
            if shown.name and shown.last.id and shown.last.id not in ids:
                raise BackupLostError(f"{shown.name} shows backup {shown.last.id}, which is gone")

    def _has_unrecorded(self) -> bool:
        views = self._world.client.transfers.list()
        return any(not view.transfer.ended_at_ns or view.transfer.error for view in views)

    def allow_pruning(self, ids: Iterable[str]) -> None:
        """Stop expecting these backups, and the older ones that they have replaced."""
        history, ids = self._world.repositories.history, set(ids)
        rows = _read_rows(one for one in history if one.backup.id in ids)
        self._pruned_ids |= {one.backup.id for one in history if _read_rows([one]) & rows}

    def note_foreign(self, snapshots: Iterable[Snapshot]) -> None:
        self._foreign_ids |= {one.backup.id for one in snapshots}

    def check_own(self, backup_id: str, *, has_own: bool) -> None:
        """Check the backup that a restore has chosen by itself."""
        if has_own and backup_id in self._foreign_ids:
            raise BackupLostError(f"The restore takes backup {backup_id} of a copy of the cluster")


def _read_rows(snapshots: Iterable[Snapshot]) -> set[str]:
    volumes = (volume for one in snapshots for volume in one.volume_by_name.values())
    return {row for volume in volumes for row in rows_in(volume)}
