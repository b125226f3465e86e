"""Remember the sizes of this node's volumes, because measuring a volume lists all its files."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm import api
from swarm.host.trees import file_stats
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

# A volume whose files can't be listed in this time has an unknown size. That takes millions.
WALK_TIMEOUT_S = 120.0
# A new volume fills quickly, so its first intervals are short. They double up to the usual one.
FIRST_INTERVAL_S = 2.0
_USUAL_INTERVAL_S = 60.0
# A large volume is measured less often, so that it takes at most this share of the time.
_WALK_SHARE = 1 / 300
# The caller must also record the node's usage, so longer walks continue without it.
_WAIT_S = 2.0


class _Size(NamedTuple):
    """`size_bytes` is NaN if it is unknown, and None if the volume's data is stored elsewhere."""

    size_bytes: float | None
    due_s: float
    interval_s: float


_UNMEASURED = _Size(math.nan, -math.inf, FIRST_INTERVAL_S / 2)


class VolumeSizes:
    def __init__(
        self,
        list_volumes: Callable[[], Awaitable[list[api.Volume]]],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._list_volumes = list_volumes
        self._clock = clock
        self._size_by_name: dict[str, _Size] = {}
        self._listed_names: set[str] = set()
        self._walking: asyncio.Task[None] | None = None

    def fill_sizes(self, volumes: Iterable[api.Volume]) -> None:
        """Set the known sizes without waiting. The next `measure` also covers these volumes."""
        for volume in volumes:
            self._listed_names.add(volume.name)
            size_bytes = self._get_size(volume.name).size_bytes
            if size_bytes is not None and not math.isnan(size_bytes):
                volume.size_bytes = int(size_bytes)

    async def measure(self, names: Collection[str]) -> dict[str, float]:
        """Measure the volumes that are due. Return each one's bytes on this node, or NaN."""
        if self._walking is None or self._walking.done():
            wanted, self._listed_names = self._listed_names.union(names), set()
            self._walking = asyncio.create_task(self._walk_due(wanted))
        if (await asyncio.wait([self._walking], timeout=_WAIT_S))[0]:
            self._walking.result()
        return {name: self._get_size(name).size_bytes or 0 for name in names}

    async def _walk_due(self, wanted: Collection[str]) -> None:
        due = [name for name in wanted if self._get_size(name).due_s <= self._clock()]
        if not due:
            return
        with suppress(RuntimeFailed, RuntimeRefused, OSError):
            # A volume with options is a mount of something else, such as a folder of the machine.
            listed = await self._list_volumes()
            on_disk = {
                v.name: Path(v.mountpoint) for v in listed if v.driver == "local" and not v.options
            }
            for name in self._size_by_name.keys() - on_disk.keys() - {*wanted}:
                del self._size_by_name[name]
            # Small volumes come first, so that they needn't wait for large ones.
            for name in sorted(due, key=lambda name: self._get_size(name).interval_s):
                self._size_by_name[name] = await self._walk_volume(name, on_disk.get(name))

    def _get_size(self, name: str) -> _Size:
        return self._size_by_name.get(name, _UNMEASURED)

    async def _walk_volume(self, name: str, folder: Path | None) -> _Size:
        began_s = self._clock()
        size_bytes = await self._measure_in_thread(folder) if folder else None
        doubled_s = min(2 * self._get_size(name).interval_s, _USUAL_INTERVAL_S)
        interval_s = max(doubled_s, (self._clock() - began_s) / _WALK_SHARE)
        return _Size(size_bytes, began_s + interval_s, interval_s)

    async def _measure_in_thread(self, folder: Path) -> float:
        is_unwanted = threading.Event()
        try:
            return await asyncio.to_thread(self._measure_folder, folder, is_unwanted)
        finally:
            is_unwanted.set()  # The agent can't exit while the thread runs.

    def _measure_folder(self, folder: Path, is_unwanted: threading.Event) -> float:
        """Return a folder's bytes, or NaN if the agent may not read it or it has too many files."""
        if not os.access(folder, os.R_OK | os.X_OK):
            return math.nan
        deadline_s, total_bytes = self._clock() + WALK_TIMEOUT_S, 0
        for size_bytes, _ in file_stats(folder):
            total_bytes += size_bytes
            if self._clock() > deadline_s or is_unwanted.is_set():
                return math.nan
        return total_bytes
