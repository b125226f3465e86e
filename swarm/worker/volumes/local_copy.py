"""Copies a volume or folder into the staging folder of a new volume, for `volume create --from`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from pathlib import Path

from swarm import api
from swarm.model.volumes import is_folder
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
    if is_folder(source):
        own = await volumes.list()
        original = await asyncio.to_thread(_resolve_folder, source, own, [state, staging])
    else:
        original = (await folders.find_data([source]))[source]
    await folders.check_no_outside_writer([source])
    staging.mkdir(exist_ok=True)
    work = folders.make_memory_folder(step.transfer_id, name)
    await FolderCopy(source, original, staging, work).make_pass(is_last=step.copy.is_last)
    await folders.check_no_outside_writer([source])
    # This pass isn't repeated if the node loses its power before the install.
    await asyncio.to_thread(sync_file_system, staging)


def _resolve_folder(path: str, volumes: Iterable[api.Volume], private: Iterable[Path]) -> Path:
    """Follow the links in a path as a bind mount does. Raise StepFailed if it can't be copied."""
    folder = Path(os.path.realpath(path))
    if not local_folders([str(folder)]):
        raise StepFailed(f"{path} is not a folder on the node's own disk.")
    # The managers stop a volume's writers only if they know which volume is copied.
    for volume in volumes:
        if volume.mountpoint and _overlap(folder, Path(volume.mountpoint)):
            raise StepFailed(
                f"{path} has files of volume {volume.name}. Copy that volume by its name."
            )
    if any(_overlap(folder, one) for one in private):
        raise StepFailed(f"{path} has files of swarmd itself. Name a folder with only your data.")
    return folder


def _overlap(folder: Path, other: Path) -> bool:
    other = other.resolve()
    return folder.is_relative_to(other) or other.is_relative_to(folder)
