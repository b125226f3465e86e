"""Remember the sizes of this node's volumes, because measuring a volume lists all its files."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm import api
from swarm.host.trees import file_sizes
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.volumes import Volumes

# A volume whose files can't be listed in this time has an unknown size.
WALK_TIMEOUT_S = 2.0
WALK_INTERVAL_MIN_S = 60.0
# A large volume is measured less often, so that it takes at most this share of the time.
_WALK_SHARE = 1 / 300
# The caller must also record the node's usage. Volumes that are left over come first next time.
_ROUND_TIMEOUT_S = 10.0


class _Size(NamedTuple):
    """`size_bytes` is NaN if it is unknown, and None if the volume's data is stored elsewhere."""

    size_bytes: float | None
    due_s: float


_UNMEASURED = _Size(math.nan, -math.inf)


class VolumeSizes:
    def __init__(self, volumes: Volumes, clock: Callable[[], float] = time.monotonic) -> None:
        self._volumes = volumes
        self._clock = clock
        self._size_by_name: dict[str, _Size] = {}
        self._listed_names: set[str] = set()

    def fill_sizes(self, volumes: Iterable[api.Volume]) -> None:
        """Set the known sizes without waiting. The next `measure` also covers these volumes."""
        for volume in volumes:
            self._listed_names.add(volume.name)
            size_bytes = self._get_size(volume.name).size_bytes
            if size_bytes is not None and not math.isnan(size_bytes):
                volume.size_bytes = int(size_bytes)

    async def measure(self, names: Collection[str]) -> dict[str, float]:
        """Measure the volumes that are due. Return each one's bytes on this node, or NaN."""
        wanted, self._listed_names = self._listed_names.union(names), set()
        if due := [name for name in wanted if self._get_size(name).due_s <= self._clock()]:
            due.sort(key=lambda name: self._get_size(name).due_s)
            with suppress(RuntimeFailed, RuntimeRefused, OSError):
                async with asyncio.timeout(_ROUND_TIMEOUT_S):
                    on_disk = {volume.name for volume in await self._volumes.on_disk()}
                    for name in self._size_by_name.keys() - on_disk - wanted:
                        del self._size_by_name[name]
                    for name in due:
                        self._size_by_name[name] = await self._walk_volume(name, on_disk)
        return {name: self._get_size(name).size_bytes or 0 for name in names}

    def _get_size(self, name: str) -> _Size:
        return self._size_by_name.get(name, _UNMEASURED)

    async def _walk_volume(self, name: str, on_disk: Collection[str]) -> _Size:
        volume = await self._volumes.inspect(name)
        began_s, size_bytes = self._clock(), None
        # A volume with options is a mount of something else, such as a folder of the machine.
        if name in on_disk and not volume.options:
            size_bytes = await asyncio.to_thread(self._measure_folder, Path(volume.mountpoint))
        interval_s = max(WALK_INTERVAL_MIN_S, (self._clock() - began_s) / _WALK_SHARE)
        return _Size(size_bytes, began_s + interval_s)

    def _measure_folder(self, folder: Path) -> float:
        """Return a folder's bytes, or NaN if the agent may not read it or it has too many files."""
        if not os.access(folder, os.R_OK | os.X_OK):
            return math.nan
        deadline_s, total_bytes = self._clock() + WALK_TIMEOUT_S, 0
        for size_bytes in file_sizes(folder):
            total_bytes += size_bytes
            if self._clock() > deadline_s:
                return math.nan
        return total_bytes
