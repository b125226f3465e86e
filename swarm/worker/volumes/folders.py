"""The folders of transfers on this node, and how they become volumes (decision 62).

The runtime's spare folder is on the same file system as its volumes, and holds these paths:

    transfers/TRANSFER/staging/VOLUME   a copy that isn't installed yet
    transfers/TRANSFER/work             snapshots and restic's own files
    transfers/TRANSFER/install.json     the renames of an unfinished install
    kept/ID.TIME.REASON/VOLUME          the folders that one move or restore has replaced
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from swarm import api
from swarm.host.disk import FatalDiskError, fsync_folder, make_folder, write_durably
from swarm.host.trees import remove_tree, tree_bytes
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.model.transfers import kept_id_of, name_volumes
from swarm.model.units import NS_PER_HOUR
from swarm.model.volumes import binds_folder, describe_volume, short_volume_name
from swarm.worker.core.network.facts import router_mark
from swarm.worker.runtime.mounts import find_host_mount, is_on_local_disk
from swarm.worker.runtime.oci.root import is_empty, sync_file_system
from swarm.worker.runtime.oci.volume_mounts import VolumeMounts
from swarm.worker.runtime.port import Identity, Runtime, RuntimeFailed
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.sandbox import check_root

_NAME = re.compile(r"[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,254}")
_KEPT_NAME = re.compile(r"([0-9a-f]+)\.([0-9]+)\.(moved|replaced)")
# The reminder of a kept folder ends by itself, because a user may want to keep the data forever.
_REMINDER_DAYS = range(30, 37)
_JOURNAL, _INSTALLED = "install.json", "installed"


class _Rename(NamedTuple):
    source: str
    target: str
    # The inode says after a crash whether the folder has been renamed already.
    inode: int

    @classmethod
    def plan(cls, source: Path, target: Path) -> _Rename:
        return cls(str(source), str(target), source.lstat().st_ino)

    def perform(self) -> None:
        source, target = Path(self.source), Path(self.target)
        if source.exists() and source.lstat().st_ino == self.inode:
            source.rename(target)
            fsync_folder(target.parent)
            fsync_folder(source.parent)

    def undo(self) -> None:
        _Rename(self.target, self.source, self.inode).perform()


class Folders:
    """Finds, stages, installs and keeps the folders of volumes.

    Methods raise StepFailed, the runtime's errors, or the errors of `swarm.host.disk`.
    """

    def __init__(self, runtime: Runtime, identity: Identity) -> None:
        self._runtime = runtime
        self._identity = identity
        self._memory = Path(
            f"/run/swarm-transfers-{router_mark(identity.cluster_id, identity.node_id)}"
        )
        self._renaming = asyncio.Lock()
        self._holders_by_id = Counter[str]()
        self._bytes_by_old_folder: dict[Path, int] = {}

    async def find_data(self, names: Iterable[str]) -> dict[str, Path]:
        """Return the folder with each volume's files, or raise StepFailed if one has none."""
        folders: dict[str, Path] = {}
        for name in names:
            volume = await self._runtime.volumes.inspect(check_name(name))
            if volume.driver == "local" and binds_folder(volume.options):
                folders[name] = Path(volume.options.get("device", ""))
            else:
                folders[name] = _plain_folder(volume)
            if not await asyncio.to_thread(is_on_local_disk, volume.options):
                raise StepFailed(f"Volume {short_volume_name(name)} is not on the node's disk.")
            _check_exists(name, folders[name])
        return folders

    async def find_movable(self, names: Iterable[str], *, exist: bool) -> dict[str, Path]:
        """Return where each volume is or would be, or raise StepFailed if it can't be renamed."""
        spare = await self._find_spare()
        folders: dict[str, Path] = {}
        for name in names:
            folders[name] = _plain_folder(await self._runtime.volumes.inspect(check_name(name)))
            if exist:
                _check_exists(name, folders[name])
            await asyncio.to_thread(_check_same_mount, name, folders[name], spare)
        return folders

    async def check_no_outside_writer(self, names: Collection[str]) -> None:
        """Raise StepFailed if a container outside the cluster writes to a volume or folder."""
        for name, container in (await self._runtime.volumes.find_outside_writers(names)).items():
            raise StepFailed(
                f"Container {container} writes to {describe_volume(name)}, and is not part of the "
                "cluster. Stop it, and try again."
            )

    async def make_staging(self, transfer_id: str, names: Sequence[str]) -> dict[str, Path]:
        """Return the path of each volume's copy. Only the parent of these paths is created."""
        await self.find_movable(names, exist=False)
        staging = await self._transfer_folder(transfer_id) / "staging"
        await finish_in_thread(make_folder, staging)
        return {name: staging / name for name in names}

    async def make_work_folder(self, transfer_id: str) -> Path:
        """Return a folder on the volumes' file system, which lasts as long as the transfer."""
        work = await self._transfer_folder(transfer_id) / "work"
        await finish_in_thread(make_folder, work)
        return work

    def make_memory_folder(self, *names: str) -> Path:
        """Return a folder for small files, which works on a full disk and is lost in a reboot.

        The first name is a transfer's id.
        """
        check_root()
        folder = self._memory.joinpath(*map(check_name, names))
        self._memory.mkdir(mode=0o700, exist_ok=True)
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def clear_memory(self) -> None:
        shutil.rmtree(self._memory, ignore_errors=True)

    @contextmanager
    def hold(self, transfer_id: str) -> Generator[None]:
        """Protect a transfer's files from `delete_transfers`."""
        self._holders_by_id[transfer_id] += 1
        try:
            yield
        finally:
            self._holders_by_id -= Counter([transfer_id])

    @contextmanager
    def use_socket_folder(self) -> Generator[Path]:
        """Yield an empty folder in memory, and delete it afterwards."""
        with self.hold(name := secrets.token_hex(8)):
            folder = self.make_memory_folder(name)
            try:
                yield folder
            finally:
                shutil.rmtree(folder, ignore_errors=True)
                with suppress(OSError):
                    self._memory.rmdir()

    async def delete_transfers(self, is_unneeded: Callable[[str], bool]) -> None:
        """Delete the working files of the transfers with unneeded ids. Kept folders stay."""
        spare = await self._runtime.volumes.find_spare_folder()
        for parent in (self._memory, *([spare / "transfers"] if spare else ())):
            for folder in _list_folder(parent):
                is_busy = folder.name in self._holders_by_id or (folder / _JOURNAL).exists()
                if is_unneeded(folder.name) and not is_busy:
                    await asyncio.to_thread(remove_tree, folder)
        with suppress(OSError):
            self._memory.rmdir()

    async def install(self, step: api.VolumeStep) -> None:
        """Give all staging folders their volumes' names, or none. Keep the replaced folders."""
        async with self._renaming:
            transfer = await self._transfer_folder(step.transfer_id)
            if (transfer / _INSTALLED).exists():
                return
            if (transfer / _JOURNAL).exists():
                await uninterrupted(self._finish_install(transfer))
            else:
                journal = await self._plan_install(step, transfer)
                await asyncio.to_thread(sync_file_system, transfer)
                await uninterrupted(self._commit_install(transfer, journal))

    async def _plan_install(self, step: api.VolumeStep, transfer: Path) -> dict[str, Any]:
        folders = await self.find_movable(step.volumes, exist=False)
        await self.check_no_outside_writer(step.volumes)
        sources = {name: transfer / "staging" / name for name in folders}
        if step.install.kept_id:
            kept = await self._get_kept(step.install.kept_id)
            pairs = zip(folders, step.install.sources, strict=True)
            sources = {name: kept / check_name(source) for name, source in pairs}
        for name, source in sources.items():
            if source.is_symlink() or not source.is_dir():
                raise StepFailed(
                    f"The copy of volume {short_volume_name(name)} is missing. Try again."
                )
        await finish_in_thread(make_folder, transfer)
        replaced = [name for name, folder in folders.items() if folder.exists()]
        renames = [
            _Rename.plan(folders[name], await self._make_kept(step, "replaced") / name)
            for name in replaced
        ]
        renames += [_Rename.plan(sources[name], folders[name]) for name in folders]
        labels = {
            name: dict(one.labels) for name, one in zip(folders, step.install.labels, strict=False)
        }
        return {
            "labels": {name: labels.get(name, {}) for name in folders},
            "created": [name for name in folders if name not in replaced],
            "renames": renames,
        }

    async def _commit_install(self, transfer: Path, journal: Mapping[str, Any]) -> None:
        await asyncio.to_thread(write_durably, transfer / _JOURNAL, json.dumps(journal).encode())
        await self._finish_install(transfer)

    async def _finish_install(self, transfer: Path) -> None:
        """Carry out a journal. If that fails, undo all of it."""
        path, volumes = transfer / _JOURNAL, self._runtime.volumes
        journal = json.loads(path.read_text())
        renames = [_Rename(*rename) for rename in journal["renames"]]
        try:
            for name, labels in journal["labels"].items():
                await volumes.register(name, labels)
            for rename in renames:
                await asyncio.to_thread(rename.perform)
        except (RuntimeFailed, OSError, FatalDiskError):
            for rename in reversed(renames):
                await asyncio.to_thread(rename.undo)
            for name in journal["created"]:
                await volumes.unregister(name)
            path.unlink()
            await asyncio.to_thread(fsync_folder, transfer)
            raise
        mounts = VolumeMounts(self._identity)
        await asyncio.to_thread(mounts.rebind_subpaths, [Path(one.target) for one in renames])
        path.rename(transfer / _INSTALLED)
        await asyncio.to_thread(fsync_folder, transfer)

    async def finish_installs(self) -> None:
        """Finish the installs that a crash has interrupted. Call this before any task starts."""
        spare = await self._runtime.volumes.find_spare_folder()
        for transfer in _list_folder(spare / "transfers") if spare else ():
            if (transfer / _JOURNAL).exists():
                await self._finish_install(transfer)

    async def retire(self, step: api.VolumeStep) -> None:
        """Turn volumes into kept folders, so that the node no longer has them."""
        async with self._renaming:
            for name, folder in (await self.find_movable(step.volumes, exist=False)).items():
                # If the step is repeated, a new volume may have taken the name.
                if folder.exists() and name not in await self._list_retired(step):
                    rename = _Rename.plan(folder, await self._make_kept(step, "moved") / name)
                    await finish_in_thread(rename.perform)
                await self._unregister_if_missing(name)

    async def delete_retired(self, step: api.VolumeStep) -> None:
        check_root()
        if await self._list_retired(step):
            await self.remove_kept(self._kept_id(step))
        for name in step.volumes:
            # Docker has kept the volume's name if a stopped container referred to it.
            async with self._renaming:
                await self._unregister_if_missing(name)

    async def discard(self, step: api.VolumeStep) -> None:
        """Delete volumes that belong to no service. A folder that we can't read isn't empty."""
        volumes = self._runtime.volumes
        for name in map(check_name, step.volumes):
            if step.discard.only_if_empty:
                folder = _plain_folder(await volumes.inspect(name))
                if not await asyncio.to_thread(is_empty, folder):
                    raise StepFailed("The volume has files.")
            await volumes.remove(name)

    async def _list_retired(self, step: api.VolumeStep) -> list[str]:
        own = (kept for kept in await self.list_kept() if kept.id == self._kept_id(step))
        return [name for kept in own if kept.has_moved for name in kept.volumes]

    async def _unregister_if_missing(self, name: str) -> None:
        volume = await self._runtime.volumes.inspect(check_name(name))
        if volume.driver == "local" and not os.path.lexists(volume.mountpoint):  # noqa: ASYNC240
            await self._runtime.volumes.unregister(name)

    async def list_kept(self) -> list[api.KeptFolder]:
        """Return the kept folders, oldest first."""
        return [kept for kept, _ in await self._read_kept()]

    async def measure_kept(self) -> list[api.DiskItem]:
        return [
            api.DiskItem(
                kind=api.DISK_ITEM_KIND_VOLUME,
                name=f"{name_volumes(kept.volumes)} (kept as {kept.id})",
                size_bytes=await asyncio.to_thread(tree_bytes, folder),
                in_use=True,  # Pruning never removes a kept folder.
            )
            for kept, folder in await self._read_kept()
        ]

    async def measure_old_kept(self, now_ns: int) -> int:
        """Return the bytes of the replaced folders that users should be reminded of now."""
        old = [
            folder
            for kept, folder in await self._read_kept()
            if not kept.has_moved
            and (now_ns - kept.kept_at_ns) // (24 * NS_PER_HOUR) in _REMINDER_DAYS
        ]
        known = self._bytes_by_old_folder  # A kept folder doesn't change.
        self._bytes_by_old_folder = {
            folder: known.get(folder) or await asyncio.to_thread(tree_bytes, folder)
            for folder in old
        }
        return sum(self._bytes_by_old_folder.values())

    async def remove_kept(self, kept_id: str) -> int:
        """Delete a kept folder, and return the bytes freed."""
        trash_id = secrets.token_hex(8)
        with self.hold(trash_id):
            async with self._renaming:
                folder = await self._get_kept(kept_id)
                # The rename ensures that nobody restores a half-deleted folder, even after a crash.
                trash = await self._transfer_folder(trash_id)
                await finish_in_thread(make_folder, trash.parent)
                await finish_in_thread(_Rename.plan(folder, trash).perform)
            freed = await asyncio.to_thread(tree_bytes, trash)
            await asyncio.to_thread(remove_tree, trash)
            return freed

    async def _read_kept(self) -> list[tuple[api.KeptFolder, Path]]:
        spare = await self._runtime.volumes.find_spare_folder()
        return await asyncio.to_thread(_read_kept, spare / "kept") if spare else []

    async def _get_kept(self, kept_id: str) -> Path:
        for kept, folder in await self._read_kept():
            if kept.id == kept_id:
                return folder
        raise StepFailed(
            f"The node has no kept folder {kept_id}. List them with `swarmctl volume ls --kept`."
        )

    async def _make_kept(self, step: api.VolumeStep, reason: str) -> Path:
        """Return the transfer's kept folder, and create it if it is missing."""
        parent, kept_id = await self._find_spare() / "kept", self._kept_id(step)
        new = parent / f"{kept_id}.{time.time_ns()}.{reason}"
        folder = next(parent.glob(f"{kept_id}.*.{reason}"), new)
        await finish_in_thread(make_folder, folder)
        return folder

    def _kept_id(self, step: api.VolumeStep) -> str:
        return kept_id_of(step.transfer_id, self._identity.node_id)

    async def _transfer_folder(self, transfer_id: str) -> Path:
        return await self._find_spare() / "transfers" / check_name(transfer_id)

    async def _find_spare(self) -> Path:
        check_root()
        if spare := await self._runtime.volumes.find_spare_folder():
            return spare
        raise StepFailed(f"The node's runtime {self._runtime.name} has no volumes.")


def check_name(name: str) -> str:
    """Return the name, or raise StepFailed if it could lead out of a folder."""
    if not _NAME.fullmatch(name):
        raise StepFailed(f"{name[:80]!r} is not a valid name.")
    return name


def fingerprint(folder: Path) -> str:
    """Return a text that is the same on two nodes only if they see the very same folder."""
    found, boot_id = folder.stat(), Path("/proc/sys/kernel/random/boot_id").read_text()
    return hashlib.sha256(f"{boot_id} {found.st_dev} {found.st_ino}".encode()).hexdigest()


def _plain_folder(volume: api.Volume) -> Path:
    if volume.driver != "local" or volume.options:
        raise StepFailed(
            f"Volume {short_volume_name(volume.name)} has a driver or options, so its files are "
            "stored elsewhere. Copy them yourself."
        )
    return Path(volume.mountpoint)


def _check_exists(name: str, folder: Path) -> None:
    if not folder.is_dir():
        raise StepFailed(
            f"Volume {short_volume_name(name)} is missing on the node. It should be in {folder}."
        )


def _check_same_mount(name: str, folder: Path, spare: Path) -> None:
    if folder.is_symlink() or find_host_mount(folder.resolve()) != find_host_mount(spare.resolve()):
        raise StepFailed(
            f"The folder of volume {short_volume_name(name)} can't be replaced, because {folder} "
            f"is a link or is not on the same mount as {spare.parent}. Copy its files yourself."
        )


def _list_folder(folder: Path) -> list[Path]:
    """Return a folder's entries. It has none if it is missing or if only root may read it."""
    try:
        return list(folder.iterdir())
    except (FileNotFoundError, PermissionError):
        return []


def _read_kept(parent: Path) -> list[tuple[api.KeptFolder, Path]]:
    found = [
        (
            api.KeptFolder(
                id=name[1], volumes=volumes, kept_at_ns=int(name[2]), has_moved=name[3] == "moved"
            ),
            folder,
        )
        for folder in _list_folder(parent)
        if (name := _KEPT_NAME.fullmatch(folder.name))
        if (volumes := sorted(path.name for path in _list_folder(folder)))
    ]
    return sorted(found, key=lambda pair: pair[0].kept_at_ns)
