"""Read how full this machine's file systems are."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from swarm import api


def read_disks(folders: Iterable[Path]) -> list[api.Disk]:
    """Return each file system that holds one of the folders. Missing folders are skipped."""
    disk_by_device: dict[int, api.Disk] = {}
    for folder in folders:
        with suppress(OSError):
            disk_by_device.setdefault(folder.stat().st_dev, _read_disk(folder))
    return list(disk_by_device.values())


def _read_disk(folder: Path) -> api.Disk:
    found = os.statvfs(folder)
    used_blocks = found.f_blocks - found.f_bfree
    return api.Disk(
        path=str(folder),
        used_bytes=used_blocks * found.f_frsize,
        free_bytes=found.f_bavail * found.f_frsize,
        used_percent=max(
            _percent(used_blocks, found.f_bavail),
            _percent(found.f_files - found.f_ffree, found.f_favail),
        ),
    )


def _percent(used: int, free: int) -> int:
    """Return the used share as df(1) computes it."""
    return math.ceil(100 * used / (used + free)) if used > 0 else 0
