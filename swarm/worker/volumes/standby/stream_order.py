"""Choose what a node sends to its standby next, and the subvolume that the stream starts from.

A stream shares blocks with its parent. So the nearest parent also saves the standby's space.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.worker.volumes.pool.btrfs import Subvolume


@dataclass(frozen=True, slots=True)
class StreamOrder:
    live: Subvolume
    # The names of the sender's own copies, newest first, and its kept snapshots, oldest first.
    copies: Sequence[str]
    kept: Sequence[api.VolumeBackup]
    subvolume_by_name: Mapping[str, Subvolume]
    offer: api.CopyOffer

    def find_parent(self) -> str:
        """Return the name of the common subvolume that is nearest to the live data, or ""."""

        def rank(name: str) -> tuple[int, bool]:
            found = self.subvolume_by_name[name]
            is_of_live = found.parent_uuid == self.live.uuid
            # After a rollback, the live data is a clone of a snapshot.
            return found.created_in * is_of_live, found.uuid == self.live.parent_uuid

        names = (*self.copies, *(one.id for one in reversed(self.kept)))
        return max((name for name in names if name in self.offer.snapshots), key=rank, default="")

    def find_common_copy(self) -> str:
        return next((name for name in self.copies if name in self.offer.snapshots), "")

    def list_wanted(self) -> list[api.VolumeBackup]:
        unwanted = {*self.offer.snapshots, *self.offer.unwanted_ids}
        return [one for one in self.kept if self.offer.wants_kept and one.id not in unwanted]

    def find_new(self) -> api.VolumeBackup | None:
        """Return the oldest wanted snapshot between the parent and the live data, or None.

        The next copy would have most of its changes anyway.
        """
        if not (parent := self.find_parent()):
            return None
        since = self.subvolume_by_name[parent].created_in
        for snapshot in self.list_wanted():
            found = self.subvolume_by_name[snapshot.id]
            if found.parent_uuid == self.live.uuid and found.created_in > since:
                return snapshot
        return None

    def find_parent_of(self, snapshot: api.VolumeBackup) -> str:
        """Return the parent for an older snapshot, which is the next one that both nodes have."""
        later = (one.id for one in self.kept if one.taken_at_ns > snapshot.taken_at_ns)
        return next((key for key in later if key in self.offer.snapshots), self.find_parent())
