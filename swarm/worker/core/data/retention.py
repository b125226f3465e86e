"""Choose the snapshots that expire, and those that give way (docs/design/snapshots.md)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum
from itertools import pairwise

from swarm import api
from swarm.model.snapshots import KEPT_RELEASES, SNAPSHOTS_KEPT_NS, SNAPSHOTS_PER_DATASET_MAX


class Worth(IntEnum):
    """Snapshots give way in this order."""

    ORDINARY = 0
    NEWEST = 1
    NEEDED_BY_ROLLBACK = 2
    BEFORE_NEWEST_RELEASE = 3


def rate_snapshots(snapshots: Sequence[api.VolumeBackup], duty: api.SnapshotDuty) -> list[Worth]:
    """Return the worth of each of a dataset's snapshots, which must come oldest first."""
    of_releases = [one.id for one in snapshots if one.before_release]
    # A release that got no snapshot leaves the last one as the nearest way back.
    is_there = duty.release_snapshot.id in of_releases
    last_id = duty.release_snapshot.id if is_there else next(reversed(of_releases), "")
    worth_by_id = {one.id: Worth.NEWEST for one in snapshots[-1:]}
    worth_by_id[duty.release_snapshot.needed_id] = Worth.NEEDED_BY_ROLLBACK
    worth_by_id[last_id] = Worth.BEFORE_NEWEST_RELEASE
    return [worth_by_id.get(one.id, Worth.ORDINARY) for one in snapshots]


def list_expired(
    snapshots: Sequence[api.VolumeBackup], duty: api.SnapshotDuty, now_ns: int
) -> list[api.VolumeBackup]:
    """Return those of a dataset's snapshots that it no longer keeps. They come oldest first.

    A snapshot stands for the time until the next one. So data that was idle for a week still has
    one from before today's mistake.
    """
    rated = zip(snapshots, rate_snapshots(snapshots, duty), strict=True)
    spared_ids = {one.id for one, worth in rated if worth is not Worth.ORDINARY}
    spared_ids.update([one.id for one in snapshots if one.before_release][-KEPT_RELEASES:])
    expired, recent = list[api.VolumeBackup](), list[api.VolumeBackup]()
    for one, successor in pairwise(snapshots):
        if one.id not in spared_ids:
            is_old = successor.taken_at_ns < now_ns - SNAPSHOTS_KEPT_NS
            (expired if is_old else recent).append(one)
    # A day with many releases must not push out the hourly ones.
    recent.sort(key=lambda one: not one.before_release)
    return expired + recent[: max(0, len(snapshots) - len(expired) - SNAPSHOTS_PER_DATASET_MAX)]


def list_giving_way(
    snapshots_by_dataset_id: Mapping[str, Sequence[api.VolumeBackup]],
    duties: Mapping[str, api.SnapshotDuty],
) -> list[tuple[Worth, api.VolumeBackup]]:
    """Return all of a node's snapshots, in the order in which they give way."""
    rated = [
        pair
        for key, snapshots in snapshots_by_dataset_id.items()
        for pair in zip(
            rate_snapshots(snapshots, duties.get(key, api.SnapshotDuty())), snapshots, strict=True
        )
    ]
    return sorted(rated, key=lambda pair: (pair[0], pair[1].taken_at_ns, pair[1].id))
