"""Temporary copies on the disk, and how far they have come."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.host.background import cancel_and_wait
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread
from swarm.worker.volumes.outcome import ReportProgress

_PROGRESS_S = 0.5


@asynccontextmanager
async def temporary_path(path: Path) -> AsyncGenerator[Path]:
    """Delete whatever is at the path, both before and after the block."""
    await finish_in_thread(remove_tree, path)
    try:
        yield path
    finally:
        await finish_in_thread(remove_tree, path)


@asynccontextmanager
async def report_growth(
    folder: Path, activity: str, total_bytes: int, progress: ReportProgress
) -> AsyncGenerator[None]:
    """Estimate progress from the use of the disk. restic 0.14 reports none in a restore."""
    before = shutil.disk_usage(folder).used

    async def report() -> None:
        while True:
            grown_bytes = shutil.disk_usage(folder).used - before
            progress(activity, max(0, min(grown_bytes, total_bytes)), total_bytes)
            await asyncio.sleep(_PROGRESS_S)

    reporting = asyncio.create_task(report())
    try:
        yield
    finally:
        await cancel_and_wait(reporting)
