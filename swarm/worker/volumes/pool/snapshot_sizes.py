"""Measures the space that only snapshots take. btrfs's quota groups would slow down each write."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from swarm.worker.volumes.pool import btrfs


def measure_snapshots(snapshots: Sequence[Path], others: Iterable[Path]) -> int:
    """Return the bytes of the extents that the snapshots have, and no other subvolume has.

    A snapshot is read only as far as it differs from the one before it. This call blocks.
    """
    bytes_by_address: dict[int, int] = {}
    previous: btrfs.Subvolume | None = None
    for path in snapshots:
        with suppress(FileNotFoundError):  # It has just expired.
            found, since = btrfs.describe_subvolume(path), 0
            if previous and _continues(found, previous):
                since = previous.created_in
            bytes_by_address.update(btrfs.list_extents(path, since))
            previous = found
    for path in others:
        with suppress(FileNotFoundError):
            for address, _ in btrfs.list_extents(path, 0):
                bytes_by_address.pop(address, None)
    return sum(bytes_by_address.values())


def _continues(later: btrfs.Subvolume, earlier: btrfs.Subvolume) -> bool:
    """Return True if the parts of `later` that are older than `earlier` are also in that."""
    # A standby makes each copy from the one before it, which it then deletes.
    is_same_line = later.parent_uuid == earlier.parent_uuid or (
        later.is_received and earlier.is_received
    )
    return is_same_line and later.created_in > earlier.created_in
