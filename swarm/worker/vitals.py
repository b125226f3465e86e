"""Measure the machine's disks, memory and container runtime for the node's conditions."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from swarm.host.python_origin import is_python_replaced
from swarm.images.room import is_disk_full_error
from swarm.worker.core import events
from swarm.worker.core.machine.conditions import has_full_disk
from swarm.worker.runtime import apparmor
from swarm.worker.runtime.driver import Runtime
from swarm.worker.volumes.pool.pool_file import PoolFile
from swarm.worker.volumes.store import STORE_FOLDER

# A measurement takes well under a millisecond, and a disk can fill within seconds.
MEASURE_PERIOD_S = 1.0
RUNTIME_CHECK_PERIOD_S = 5.0
# Docker answers slowly while it starts many containers, and that is no fault.
RUNTIME_TIMEOUT_S = 15.0


class Vitals:
    """Measures the machine. `folder` holds the agent's state."""

    def __init__(
        self, folder: Path, runtime: Runtime, deliver: Callable[[events.Event], None]
    ) -> None:
        self._folder = folder
        self._runtime = runtime
        self._deliver = deliver

    async def watch_machine(self) -> None:
        while True:
            self._deliver(await asyncio.to_thread(self._measure_machine))
            await asyncio.sleep(MEASURE_PERIOD_S)

    async def watch_runtime(self) -> None:
        while True:
            self._deliver(events.RuntimeChecked(await self._check_runtime()))
            await asyncio.sleep(RUNTIME_CHECK_PERIOD_S)

    async def is_node_at_fault(self, error: Exception) -> bool:
        """Return True if the node, rather than a task, explains why the task couldn't start."""
        if is_disk_full_error(error):
            return True
        measured = await asyncio.to_thread(self._measure_machine)
        return has_full_disk(measured.disks) or bool(await self._check_runtime())

    def _measure_machine(self) -> events.MachineMeasured:
        spare = PoolFile(self._folder / STORE_FOLDER).measure_spare()
        disks = list(_measure_disks([self._folder, *self._runtime.data_folders], spare))
        return events.MachineMeasured(
            disks, measure_memory(), is_python_replaced(), apparmor.has_failed()
        )

    async def _check_runtime(self) -> str:
        try:
            async with asyncio.timeout(RUNTIME_TIMEOUT_S):
                await self._runtime.ping()
        except TimeoutError:
            return f"it hasn't answered for {RUNTIME_TIMEOUT_S:g} s"
        except Exception as error:  # A failed task waits for this answer, whatever goes wrong.
            return str(error) or type(error).__name__
        return ""


def _measure_disks(
    folders: Iterable[Path], spare_bytes_by_device: Mapping[int, int]
) -> Iterator[events.DiskUse]:
    for folder in folders:
        try:
            disk = os.statvfs(folder)
            spare_bytes = spare_bytes_by_device.get(folder.stat().st_dev, 0)
        except OSError:
            continue  # An agent in a container doesn't see the engine's folder.
        yield events.DiskUse(
            str(folder),
            events.Supply(
                disk.f_bavail * disk.f_frsize + spare_bytes, disk.f_blocks * disk.f_frsize
            ),
            events.Supply(disk.f_favail, disk.f_files),
            is_read_only=bool(disk.f_flag & os.ST_RDONLY),
        )


def measure_memory() -> events.Supply:
    kib = dict(re.findall(r"^(Mem\w+): +(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE))
    return events.Supply(int(kib["MemAvailable"]) << 10, int(kib["MemTotal"]) << 10)
