"""Uploads folders that tasks are using, and reads only the changed files if that is safe.

restic skips a file whose inode, size, mtime and ctime are as in the parent backup. That is wrong
only if the file was written during that backup without getting a new ctime. After a sync, even a
write through mmap sets the ctime. So such a file has a ctime from the time of that backup.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from swarm import api
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.backups.restic import Restic
from swarm.worker.volumes.copying.passes import Survey, measure_volume, survey_volume
from swarm.worker.volumes.copying.snapshot import Snapshot
from swarm.worker.volumes.outcome import ReportProgress


class LiveUpload(NamedTuple):
    backup_id: str = ""
    began_ns: int = 0
    ended_ns: int = 0


# Maps some folders to their latest upload. It is never saved, because the times of files prove
# nothing after a crash of the machine.
LiveUploads = dict[frozenset[tuple[str, Path]], LiveUpload]


async def upload_snapshot(
    restic: Restic,
    snapshot: Snapshot,
    live: Mapping[str, Path],
    originals: Mapping[str, Path],
    backup: api.VolumeBackup,
    uploads: LiveUploads,
    parent_id: str,
    progress: ReportProgress,
) -> api.VolumeBackup:
    """Upload a snapshot and live folders, and record that in `uploads`.

    Only the backup `parent_id` can be trusted. All files of a copy are new, so they are read.
    `originals` maps each volume to the folder that its tasks use.
    """
    copies, stable = snapshot.folder_by_volume, snapshot.size_by_stable_volume
    key = frozenset((name, originals[name]) for name in (*live, *stable))
    began_ns = time.time_ns()
    previous = uploads.get(key, LiveUpload())
    surveys: dict[str, Survey] = {}
    for name, folder in live.items():
        await asyncio.to_thread(sync_file_system, folder if folder.is_dir() else folder.parent)
        surveys[name] = await survey_volume(folder, previous.began_ns, previous.ended_ns)
    is_safe = previous.backup_id == parent_id and all(one.is_settled for one in surveys.values())
    size_by_volume = {name: survey.size for name, survey in surveys.items()}
    for name, folder in copies.items():
        size_by_volume[name] = stable.get(name) or await measure_volume(folder)
    reading = f"--parent={parent_id}" if parent_id and is_safe and key else "--force"
    backup = await restic.upload(
        {**copies, **live}, size_by_volume, backup, progress, reading=reading
    )
    uploads[key] = LiveUpload(backup.id, began_ns, time.time_ns())
    return backup
