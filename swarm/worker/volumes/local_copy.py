"""Copies a volume or folder into the staging folder of a new volume, for `volume create --from`."""

from __future__ import annotations

import asyncio
from pathlib import Path

from swarm import api
from swarm.worker.runtime.oci.rootfs import sync_file_system
from swarm.worker.volumes.folders import Folders
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.snapshot import FolderCopy


async def copy_data(step: api.VolumeStep, folders: Folders) -> None:
    """Make one pass of a CopyStep, or raise StepFailed."""
    source, name = step.volumes
    # The managers don't know the volumes of other clusters, nor one that was just created.
    if (await folders.find_movable([name], exist=False))[name].exists():
        raise StepFailed(f"The node has a volume {name} already. Choose another name.")
    staging = (await folders.make_staging(step.transfer_id, [name]))[name]

    async def find_original() -> Path:
        await folders.check_no_outside_writer([source])
        return (await folders.find_data([source]))[source]

    original = await find_original()
    staging.mkdir(exist_ok=True)
    work = folders.make_memory_folder(step.transfer_id, name)
    await FolderCopy(source, original, staging, work).make_pass(is_last=step.copy.is_last)
    await find_original()  # A writer may have started during the pass.
    # This pass isn't repeated if the node loses its power before the install.
    await asyncio.to_thread(sync_file_system, staging)
