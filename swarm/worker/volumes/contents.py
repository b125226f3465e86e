"""Copies files to and from a volume for `volume cp`, and out of a snapshot for `backup cp`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from pathlib import Path

from swarm import api
from swarm.model.text import truncate_id
from swarm.model.volumes import describe_volume
from swarm.worker.drivers.monitored.contents import LocalContents
from swarm.worker.runtime.driver import PathNotFound
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.inventory import AgentView, Inventory
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool.pool_file import room_bytes
from swarm.worker.volumes.sandbox import check_root, disk_full
from swarm.worker.volumes.store import DATA


class VolumeContents(LocalContents):
    async def write_files(self, path: str, archive: AsyncIterator[bytes]) -> None:
        """Unpack an archive durably. Raise DiskFull before it uses the disk's reserve."""
        folder = Path(self.file_system["volume"])

        async def check_chunks() -> AsyncIterator[bytes]:
            async for data in archive:
                if await asyncio.to_thread(room_bytes, folder) < len(data):
                    raise disk_full(folder)
                yield data

        await super().write_files(path, check_chunks())
        await asyncio.to_thread(sync_file_system, folder)


async def open_volume(
    inventory: Inventory, place: api.VolumePlace, *, keep_owner: bool = False
) -> VolumeContents:
    """Raise StepFailed unless the volume has files, and its generation is in force."""
    check_root()
    key, agent = place.generation_id, inventory.agent
    if key not in agent.datasets or key in agent.pending_generations:
        raise StepFailed(f"The {describe_volume(place.name)} isn't ready on its node. Try again.")
    folder = await inventory.find_volume(key, place.name)
    names = _list_mounted_names(agent)
    return _open_folder(inventory, folder, keep_owner=keep_owner, mounted_names=names)


async def dump_snapshot(
    inventory: Inventory, request: api.DumpBackupRequest
) -> AsyncGenerator[api.ReadBackupResponse]:
    """Yield a tar archive of a path in a snapshot, with the path's last name at its top."""
    check_root()
    snapshot = await inventory.store.snapshots.find_snapshot(request.dataset_id, request.backup_id)
    folder = snapshot / check_name(request.volume) / DATA
    contents = _open_folder(inventory, folder, top_name=request.volume)
    try:
        async with aclosing(contents.read_files(f"/{request.path}", stat_only=False)) as pieces:
            async for piece in pieces:
                if piece.data:
                    yield api.ReadBackupResponse(data=piece.data)
    except PathNotFound:
        raise StepFailed(
            f"Snapshot {truncate_id(request.backup_id)} has no file or folder {request.volume}/"
            f"{request.path}. To list a folder, copy it to `-` and pipe that into `tar t`."
        ) from None


def _open_folder(inventory: Inventory, folder: Path, **job: object) -> VolumeContents:
    # The copier follows no link. The path of the node's state may have one, and only that is safe.
    if folder.is_relative_to(root := inventory.store.root):
        folder = root.resolve() / folder.relative_to(root)

    async def list_pids() -> list[int]:
        return []

    return VolumeContents(list_pids, {"volume": str(folder), **job})


def _list_mounted_names(agent: AgentView) -> list[str]:
    """Return the names of the single files that tasks may mount. They would never see new ones."""
    specs = (one.spec for one in agent.tasks.values() if one.spec is not None and one.may_run)
    paths = (
        mount.source if mount.type == api.MOUNT_TYPE_BIND else mount.volume_subpath
        for spec in specs
        for mount in spec.task.container.mounts
    )
    return sorted({Path(path).name for path in paths if path})
