"""The times and limits of snapshots (docs/design/snapshots.md)."""

import re

from swarm import api
from swarm.model.time.durations import NS_PER_HOUR

SNAPSHOT_ID_LENGTH = 16
SNAPSHOT_ID = re.compile(f"[0-9a-f]{{{SNAPSHOT_ID_LENGTH}}}")
# Changed data gets a snapshot this often.
SNAPSHOT_PERIOD_NS = NS_PER_HOUR
# Each moment of this period has a snapshot from before it.
SNAPSHOTS_KEPT_NS = 48 * NS_PER_HOUR
# Each release keeps its images and its snapshot on the nodes' disks. Helm keeps the same number.
KEPT_RELEASES = 10
# btrfs gets slow with hundreds of snapshots of one subvolume.
SNAPSHOTS_PER_DATASET_MAX = 100


def is_awaited(snapshot: api.ReleaseSnapshot) -> bool:
    """Return True if the dataset's node has yet to take the snapshot."""
    return bool(snapshot.id) and snapshot.state == api.SNAPSHOT_STATE_AWAITED


def holds_release(dataset: api.Dataset) -> bool:
    """Return True if the stack's newest release can't start, because it lacks this snapshot."""
    snapshot = dataset.release_snapshot
    return is_awaited(snapshot) and not snapshot.replaced_generation_id


def is_preview_clone(transfer: api.Transfer) -> bool:
    """Return True if the transfer gives a preview a clone of another stack's present data."""
    return transfer.backup.is_snapshot and not transfer.backup.id
