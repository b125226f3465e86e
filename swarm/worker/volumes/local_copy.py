"""Copies a volume or folder into the staging folder of a new volume, for `volume create --from`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from pathlib import Path

from swarm import api
from swarm.model.volumes import describe_volume, is_folder
from swarm.worker.runtime.mounts import local_folders
from swarm.worker.runtime.oci.root import sync_file_system
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.volumes.folders import Folders
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.snapshot import FolderCopy


async def copy_data(step: api.VolumeStep, folders: Folders, volumes: Volumes, state: Path) -> None:
    """Make one pass of a CopyStep, or raise StepFailed. `state` is swarmd's state folder."""
    source, name = step.volumes
    # The managers don't know the volumes of other clusters, nor one that was just created.
    if (await folders.find_movable([name], exist=False))[name].exists():
        raise StepFailed(f"The node has a volume {name} already. Choose another name.")
    staging = (await folders.make_staging(step.transfer_id, [name]))[name]

    async def find_original() -> Path:
        await folders.check_no_outside_writer([source])
        if not is_folder(source):
            return (await folders.find_data([source]))[source]
        own = await volumes.list()
        return await asyncio.to_thread(_resolve_folder, source, own, [state, staging])

    original = await find_original()
    staging.mkdir(exist_ok=True)
    work = folders.make_memory_folder(step.transfer_id, name)
    await FolderCopy(source, original, staging, work).make_pass(is_last=step.copy.is_last)
    await find_original()  # A writer may have started during the pass.
    # This pass isn't repeated if the node loses its power before the install.
    await asyncio.to_thread(sync_file_system, staging)


def _resolve_folder(path: str, volumes: Iterable[api.Volume], private: Iterable[Path]) -> Path:
    """Follow the links in a path as a bind mount does. Raise StepFailed if it can't be copied."""
    folder = Path(os.path.realpath(path))
    if not local_folders([str(folder)]):
        raise StepFailed(f"{path} is not a folder on the node's own disk.")
    for volume in (one for one in volumes if one.mountpoint):
        top = Path(volume.mountpoint)
        if Path(path).is_relative_to(top) or _overlap(folder, top):
            _check_part(path, folder, volume)
            return folder
    if any(_overlap(folder, one) for one in private):
        raise StepFailed(f"{path} has files of swarmd itself. Name a folder with only your data.")
    return folder


def _check_part(path: str, folder: Path, volume: api.Volume) -> None:
    """Raise StepFailed unless `folder` is a part of the volume, and no container uses that."""
    name = describe_volume(volume.name)
    # A task may have put a link into its volume that leads to any folder of the node.
    if Path(volume.mountpoint).resolve() not in folder.parents:
        raise StepFailed(
            f"{path} has files of {name}, or leads out of it. Copy that volume by its name."
        )
    # The managers don't know that this folder is in a volume, so they stop none of its tasks.
    if volume.in_use:
        raise StepFailed(
            f"{path} is a part of {name}, which is in use. Scale its services to 0 first."
        )


def _overlap(folder: Path, other: Path) -> bool:
    other = other.resolve()
    return folder.is_relative_to(other) or other.is_relative_to(folder)
