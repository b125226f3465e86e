"""Record the last hour of this node's resource usage (docs/design/monitoring.md)."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from swarm import api
from swarm.host.disk_usage import read_disks
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.volumes import is_folder
from swarm.worker.core.machine.usage import Point, Reading, TaskReading, UsageHistory
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused, Started, Stats
from swarm.worker.vitals import measure_memory
from swarm.worker.volumes.pool.pool_file import PoolFile
from swarm.worker.volumes.sizes import VolumeSizes
from swarm.worker.volumes.store import STORE_FOLDER

# A new service gets its first point within this time.
_CHECK_INTERVAL_S = 3.0
# The machine is still measured in every step while its container engine hangs.
_RUNTIME_TIMEOUT_S = 10.0


class UsageRecorder:
    """Measures the machine and its services. `tasks` is the agent's live table."""

    def __init__(
        self,
        state_dir: Path,
        runtime: Runtime,
        volume_sizes: VolumeSizes,
        tasks: Mapping[str, TaskStateMachine],
    ) -> None:
        self._state_dir = state_dir
        self._runtime = runtime
        self._machine_by_id = tasks
        self._volume_sizes = volume_sizes
        self._history = UsageHistory(_read_machine(state_dir))

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            await self.record_if_due()

    async def record_if_due(self) -> None:
        volume_bytes = await self._measure_volumes()
        service_ids = (
            machine.task.service_id for machine in self._machine_by_id.values() if machine.running
        )
        if self._history.is_due(_now_s(), service_ids):
            task_by_id = await self._measure_tasks()
            reading = await asyncio.to_thread(_read_machine, self._state_dir)
            self._history.record(
                reading._replace(task_by_id=task_by_id, volume_bytes_by_service=volume_bytes)
            )

    def report(self) -> api.NodeUsage:
        return self._history.report(_now_s())

    async def _measure_tasks(self) -> dict[str, TaskReading]:
        running = {key: one for key, one in self._machine_by_id.items() if one.running}
        stats_by_task: Mapping[str, Stats] = {}
        if running:
            with suppress(RuntimeFailed, RuntimeRefused, OSError):
                async with asyncio.timeout(_RUNTIME_TIMEOUT_S):
                    stats_by_task = await self._runtime.stats(list(running))
        # A task that has ended meanwhile is left out, because it would make a gap.
        return {
            key: _to_reading(one.task, one.running, stats_by_task.get(key))
            for key, one in running.items()
            if one.running
        }

    async def _measure_volumes(self) -> dict[str, float]:
        """Return the size of the volumes that each service's tasks write to, or have written to."""
        names_by_service: dict[str, set[str]] = {}
        for machine in self._machine_by_id.values():
            if names := [name for name in machine.status.data if not is_folder(name)]:
                names_by_service.setdefault(machine.task.service_id, set()).update(names)
        sizes = await self._volume_sizes.measure(set[str]().union(*names_by_service.values()))
        return {key: sum(sizes[name] for name in names) for key, names in names_by_service.items()}


def _to_reading(task: api.Task, started: Started, stats: Stats | None) -> TaskReading:
    return TaskReading(
        task.service_id,
        age_s=(time.time_ns() - started.started_at_ns) / NS_PER_SECOND,
        cpu_total_s=stats.cpu_total_ns / NS_PER_SECOND if stats else math.nan,
        memory_bytes=stats.memory_bytes if stats else math.nan,
    )


def _read_machine(state_dir: Path) -> Reading:
    """Return a reading without tasks. CPU time that a hypervisor took away doesn't count."""
    ticks = Path("/proc/stat").read_text().split(maxsplit=8)[1:8]
    user, nice, system, _idle, _iowait, irq, softirq = map(int, ticks)
    memory = measure_memory()
    spare = PoolFile(state_dir / STORE_FOLDER).measure_spare()
    disk = next(iter(read_disks([state_dir], spare)), None)
    return Reading(
        at_s=_now_s(),
        cpu_total_s=(user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK"),
        memory_bytes=memory.total - memory.free,
        disk_bytes=disk.used_bytes if disk else math.nan,
        capacity=Point(
            os.cpu_count() or 1, memory.total, disk.used_bytes + disk.free_bytes if disk else 0
        ),
        task_by_id={},
        volume_bytes_by_service={},
    )


def _now_s() -> float:
    """Return the time on a clock that never jumps, but keeps running while the machine sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
