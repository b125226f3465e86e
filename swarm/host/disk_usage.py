"""Read how full this machine's file systems are."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from swarm import api


def read_disks(folders: Iterable[Path], spare_bytes_by_device: Mapping[int, int]) -> list[api.Disk]:
    """Return each file system that holds one of the folders. Missing folders are skipped.

    Spare bytes count as free. A file has reserved them, but gives them back if they are needed.
    """
    disk_by_device: dict[int, api.Disk] = {}
    for folder in folders:
        with suppress(OSError):
            device = folder.stat().st_dev
            disk = _read_disk(folder, spare_bytes_by_device.get(device, 0))
            disk_by_device.setdefault(device, disk)
    return list(disk_by_device.values())


def _read_disk(folder: Path, spare_bytes: int) -> api.Disk:
    found = os.statvfs(folder)
    used_bytes = (found.f_blocks - found.f_bfree) * found.f_frsize - spare_bytes
    free_bytes = found.f_bavail * found.f_frsize + spare_bytes
    return api.Disk(
        path=str(folder),
        used_bytes=used_bytes,
        free_bytes=free_bytes,
        used_percent=max(
            _percent(used_bytes, free_bytes),
            _percent(found.f_files - found.f_ffree, found.f_favail),
        ),
    )


def _percent(used: int, free: int) -> int:
    """Return the used share as df(1) computes it."""
    return math.ceil(100 * used / (used + free)) if used > 0 else 0
