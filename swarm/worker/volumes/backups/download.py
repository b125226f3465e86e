"""The step that downloads a backup into the next generation (docs/design/backups.md)."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.quantities import human_size
from swarm.model.transfers import name_volumes
from swarm.model.volumes import FILE_IN_VOLUME, describe_volume, is_folder
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.backups.keys import describe_swap
from swarm.worker.volumes.backups.restic import Restic, WrongPassword
from swarm.worker.volumes.backups.tags import stored_path
from swarm.worker.volumes.copying.passes import VolumeSize
from swarm.worker.volumes.copying.scratch import report_growth, temporary_path
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.places import find_top
from swarm.worker.volumes.pool.pool_file import room_bytes

# Fewer bytes in holes are written as zeros if they fit, because restic's own restore is exact.
_HOLE_BYTES_MIN = 1 << 30


async def download(
    step: api.VolumeStep, restic: Restic, inventory: Inventory, progress: ReportProgress
) -> str:
    """Fill the step's volumes from their sources in the backup. Return a warning, or ""."""
    backup = step.download.backup
    for source in set(step.download.sources) - set(backup.volumes):
        raise StepFailed(f"Backup {backup.id[:8]} doesn't have {describe_volume(source)}.")
    # A folder that lies in another one comes back with it.
    folder_by_name = await inventory.find_replaceable(step.volumes)
    inner = _list_inner(folder_by_name)
    data_by_disk = defaultdict[Path, dict[str, Path]](dict)
    for source, volume in zip(step.download.sources, step.volumes, strict=True):
        if volume.name not in inner:
            near = folder_by_name.get(volume.name)
            data = await finish_in_thread(
                inventory.store.make_entry, step.next_id, volume.name, near
            )
            await finish_in_thread(remove_tree, data)
            data_by_disk[await asyncio.to_thread(find_top, data)][source] = data
    pairs = zip(step.download.sources, step.volumes, strict=True)
    in_volumes = {source for source, volume in pairs if not is_folder(volume.name)}
    downloader = _Downloader(restic, backup, in_volumes, progress)
    try:
        dumped = [name for one in data_by_disk.values() for name in await downloader.fill_disk(one)]
    except WrongPassword:
        raise describe_swap(restic) from None
    return (
        f"restic before 0.15 can't restore sparse files, so {name_volumes(dumped)} came back "
        "through tar. Hard links became copies, and pipes and devices were left out."
        if dumped
        else ""
    )


def _list_inner(folder_by_name: Mapping[str, Path]) -> set[str]:
    """Return the names whose folders are inside another one, or the same as an earlier one."""
    outer: list[Path] = []
    inner: set[str] = set()
    for name, folder in sorted(folder_by_name.items(), key=lambda pair: pair[1]):
        if any(map(folder.is_relative_to, outer)):
            inner.add(name)
        outer.append(folder)
    return inner


@dataclass(frozen=True, slots=True)
class _Downloader:
    restic: Restic
    backup: api.VolumeBackup
    # The sources that become volumes. A copy of a stack gets one for each path of the node.
    in_volumes: Collection[str]
    progress: ReportProgress

    async def fill_disk(self, data_by_source: Mapping[str, Path]) -> list[str]:
        """Create these folders of one disk. Return the sources that needed a detour for holes."""
        entry = next(iter(data_by_source.values())).parent
        has_holes = await self.restic.restores_holes()
        async with temporary_path(entry / "download") as private:
            room = room_bytes(entry)
            sparse, needed_bytes = await self._plan(data_by_source, room, has_holes=has_holes)
            if needed_bytes > room:
                raise StepFailed(
                    f"Backup {self.backup.id[:8]} needs {human_size(needed_bytes)}, but the node's "
                    f"disk has room for only {human_size(room)} in {find_top(entry)}. Free some "
                    "space there, or restore to another node."
                )
            # The backup chooses the modes in `target`, and may have setuid programs and devices.
            private.mkdir(mode=0o700)
            (target := private.resolve() / "target").mkdir()
            plain = [source for source in data_by_source if source not in sparse]
            async with report_growth(entry, "downloading", needed_bytes, self.progress):
                if plain:
                    await self.restic.restore(self.backup.id, plain, target, with_holes=has_holes)
                for source in sparse:
                    await self.restic.unpack(self.backup.id, source, target)
            for source, data in data_by_source.items():
                self._move_into_place(source, target / stored_path(source).lstrip("/"), data)
        await asyncio.to_thread(sync_file_system, entry)
        return sparse

    async def _plan(
        self, sources: Collection[str], room: int, *, has_holes: bool
    ) -> tuple[list[str], int]:
        """Return the sources that need a detour for holes, and the bytes that all need at most."""
        # A small backup fits whatever its holes are, which saves a run of restic.
        if 0 < self.backup.size_bytes <= min(room, _HOLE_BYTES_MIN):
            return [], self.backup.size_bytes
        stored = (await self.restic.find_backup(self.backup.id)).size_by_volume
        sizes = {source: stored.get(source, VolumeSize()) for source in sources}
        sparse = [] if has_holes else _choose_sparse(sizes, room)
        return sparse, sum(
            size.used_bytes if has_holes or source in sparse else size.size_bytes
            for source, size in sizes.items()
        )

    def _move_into_place(self, source: str, path: Path, data: Path) -> None:
        is_file = is_folder(source) and path.is_file()
        if not (is_file or path.is_dir()) or path.resolve() != path:
            what = describe_volume(source)
            raise StepFailed(f"Backup {self.backup.id[:8]} has no folder for {what}.")
        if is_file and source in self.in_volumes:
            data.mkdir(mode=0o755)
            data /= FILE_IN_VOLUME
        path.rename(data)


def _choose_sparse(size_by_volume: Mapping[str, VolumeSize], room_bytes: int) -> list[str]:
    """Return the volumes whose holes must stay holes, although restic can't make any."""
    excess_bytes = sum(size.size_bytes for size in size_by_volume.values()) - room_bytes
    holes = {name: size.size_bytes - size.used_bytes for name, size in size_by_volume.items()}
    chosen: list[str] = []
    for name in sorted(holes, key=holes.__getitem__, reverse=True):
        is_mostly_holes = holes[name] > max(_HOLE_BYTES_MIN, size_by_volume[name].used_bytes)
        if holes[name] > 0 and (excess_bytes > 0 or is_mostly_holes):
            chosen.append(name)
            excess_bytes -= holes[name]
    return chosen
