"""Copies volumes as they are at one instant, with a short pause of their tasks.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.model.volumes import describe_volume
from swarm.worker.runtime.pauses import PauseFailed, Pauses
from swarm.worker.volumes.barrier import Barrier
from swarm.worker.volumes.changes import COPY, VOLUME
from swarm.worker.volumes.folders import entry_name
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.passes import RSYNC_FLAGS, finish_pass, list_changes
from swarm.worker.volumes.sandbox import Sandbox, disk_full

# rsync exits with these codes if files have changed or vanished while it was reading them.
_RSYNC_PARTIAL = (23, 24)
# A part that waits for the others repeats its pass, but spends at most a fifth of its time on that.
_REFRESH_S_MIN = 2.0
_REFRESH_REST_FACTOR = 4


class Snapshot(NamedTuple):
    folder_by_volume: Mapping[str, Path]
    taken_at_ns: int
    paused_ns: int = 0
    is_together: bool = True


@dataclass(frozen=True, slots=True)
class FolderCopy:
    """Makes `folder` a copy of `volume`. The folder `work` remembers what a pass has seen."""

    name: str
    volume: Path
    folder: Path
    work: Path

    async def make_pass(self, *, is_last: bool) -> None:
        await list_changes(self.volume, self.work, is_last=is_last, copy=self.folder)
        sandbox = Sandbox(
            {VOLUME: self.volume}, {COPY: self.folder}, fills=[self.folder], is_urgent=is_last
        )
        # In the first pass, rsync would copy a clone again whose file has changed since.
        flags = (*RSYNC_FLAGS, *(() if is_last else ["--ignore-existing"]))
        exit_code, errors = await sandbox.run(["rsync", *flags, f"{VOLUME}/", f"{COPY}/"])
        if any(os.strerror(errno.ENOSPC) in line for line in errors):
            raise disk_full(self.folder)
        if exit_code and (is_last or exit_code not in _RSYNC_PARTIAL):
            reason = errors[0] if errors else f"rsync's exit code is {exit_code}"
            raise StepFailed(f"Can't copy {describe_volume(self.name)}: {reason}")
        # A file that rsync has skipped has no copy, so the last pass makes one.
        finish_pass(self.work)


async def take_snapshot(
    folder_by_volume: Mapping[str, Path],
    into: Path,
    pauses: Pauses,
    max_pause_s: float,
    barrier: Barrier | None = None,
) -> Snapshot:
    """Copy the volumes into the new folder `into`, which the caller must delete in any case.

    The copies hold what killing all tasks at one instant would leave. Otherwise raise StepFailed.
    """
    barrier = barrier or Barrier()
    await asyncio.to_thread(into.mkdir, mode=0o700)
    copies = [
        FolderCopy(
            name, volume, into / "copies" / entry_name(name), into / "work" / entry_name(name)
        )
        for name, volume in folder_by_volume.items()
    ]
    for copy in copies:
        copy.folder.mkdir(parents=True)
        copy.work.mkdir(parents=True)
        await copy.make_pass(is_last=False)
    refreshing = asyncio.create_task(_refresh_copies(copies))
    try:
        await barrier.request_stage(api.BACKUP_STAGE_PAUSE)
    finally:
        await cancel_and_wait(refreshing)
    try:
        async with pauses.pause_writers(folder_by_volume, max_pause_s) as pause:
            taken_at_ns = time.time_ns()
            resuming = barrier.request_stage(api.BACKUP_STAGE_RESUME)
            # The pass continues after the pause has expired, to find out how long it takes.
            failure = await _make_last_passes(copies)
            is_late = not pause.remaining_s
            if failure is None:
                await asyncio.wait([resuming], timeout=min(pause.remaining_s, max_pause_s))
            is_together = resuming.done() and resuming.result() and pause.remaining_s > 0
            if not resuming.done():
                barrier.request_stage(api.BACKUP_STAGE_UPLOAD)  # This withdraws the pause's id.
    except PauseFailed as error:
        raise StepFailed(str(error)) from None
    if is_late:
        raise StepFailed(
            f"The snapshot needs a pause of {pause.seconds:.1f} s, but the tasks were resumed "
            f"after {max_pause_s:g} s. Set the label swarm.snapshot.max-pause="
            f"{math.ceil(2 * pause.seconds)}s, or keep the volumes on XFS or btrfs. You can also "
            "write a dump with swarm.snapshot.before, and set swarm.snapshot.max-pause=0."
        )
    if failure is not None:
        raise failure
    folders = {copy.name: copy.folder for copy in copies}
    return Snapshot(folders, taken_at_ns, int(pause.seconds * 1e9), is_together)


async def _refresh_copies(copies: list[FolderCopy]) -> None:
    """Keep the last pass short. It makes up for a pass that has failed or was cancelled."""
    took_s = 0.0
    while True:
        await asyncio.sleep(max(_REFRESH_S_MIN, _REFRESH_REST_FACTOR * took_s))
        began_s = time.monotonic()
        for copy in copies:
            await copy.make_pass(is_last=False)
        took_s = time.monotonic() - began_s


async def _make_last_passes(copies: list[FolderCopy]) -> StepFailed | None:
    passes = [asyncio.create_task(copy.make_pass(is_last=True)) for copy in copies]
    try:
        await asyncio.gather(*passes)
    except StepFailed as error:
        return error
    finally:
        await cancel_and_wait(*passes)
    return None
