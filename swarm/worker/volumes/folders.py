"""The folders of transfers on this node, and how they become volumes (docs/design/data.md).

The runtime's spare folder is on the same file system as its volumes, and holds these paths:

    transfers/TRANSFER/staging/VOLUME   a copy that isn't installed yet
    transfers/TRANSFER/work             snapshots and restic's own files
    transfers/TRANSFER/install.json     the journal of an unfinished install
    transfers/TRANSFER/installed        the same journal afterwards
    transfers/TRANSFER/revert.json      the same journal while it is being undone
    kept/ID.TIME.REASON/VOLUME          the folders that one move or restore has replaced
    disks/DIGEST                        a link to the spare folder of a data disk

A data disk's spare folder is at the top of that disk, and has the staging and kept folders for the
data there. In place of VOLUME, a bind-mounted folder has its path in URL encoding.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import secrets
import shutil
import stat
import time
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from swarm import api
from swarm.host.disk import FatalDiskError, fsync_folder, make_folder, write_durably
from swarm.host.trees import remove_tree, tree_bytes
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.model.transfers import kept_id_of, name_volumes
from swarm.model.units import NS_PER_HOUR
from swarm.model.volumes import binds_folder, describe_volume, is_folder, short_volume_name
from swarm.worker.core.network.facts import router_mark
from swarm.worker.runtime.driver import Identity, Runtime, RuntimeFailed
from swarm.worker.runtime.mounts import find_host_mount, is_on_local_disk
from swarm.worker.runtime.oci.rootfs import is_empty, sync_file_system
from swarm.worker.runtime.oci.volume_mounts import VolumeMounts
from swarm.worker.volumes import places
from swarm.worker.volumes.journal import Journal, Refill, Rename, copy_folder
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.sandbox import check_root

_NAME = re.compile(r"[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,254}")
_KEPT_NAME = re.compile(r"([0-9a-f]+)\.([0-9]+)\.(moved|replaced)")
# The reminder of a kept folder ends by itself, because a user may want to keep the data forever.
_REMINDER_DAYS = range(30, 37)
_JOURNAL, _INSTALLED, _REVERTING = "install.json", "installed", "revert.json"
_FILE_NAME_LENGTH_MAX = 255


class _Place(NamedTuple):
    """The folder that an install replaces, and the spare folder that has its copy."""

    folder: Path
    spare: Path
    # The driver options, if the folder is that of a volume which binds it.
    options: Mapping[str, str]


class Folders:
    """Finds, stages, installs and keeps the folders of volumes.

    Methods raise StepFailed, the runtime's errors, or the errors of `swarm.host.disk`. The folder
    `state` has swarmd's own files, which no transfer may read or replace.
    """

    def __init__(self, runtime: Runtime, identity: Identity, state: Path) -> None:
        self._state = state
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
            if is_folder(name):
                entry_name(name)  # A restore needs this name.
                folders[name] = await self._resolve_folder(name, exists=True)
                continue
            volume = await self._runtime.volumes.inspect(check_name(name))
            if volume.driver == "local" and binds_folder(volume.options):
                folders[name] = Path(volume.options.get("device", ""))
            else:
                folders[name] = _plain_folder(volume)
            if not await asyncio.to_thread(is_on_local_disk, volume.options):
                raise StepFailed(f"Volume {short_volume_name(name)} is not on the node's disk.")
            _check_exists(name, folders[name])
        if any(map(is_folder, folders)):
            await asyncio.to_thread(places.check_separate, folders)
        return folders

    async def _resolve_folder(self, path: str, *, exists: bool) -> Path:
        volumes = await self._runtime.volumes.list()
        private = [self._state, await self._find_spare()]
        return await asyncio.to_thread(places.resolve_folder, path, volumes, private, exists=exists)

    async def _find_places(
        self, names: Sequence[str], specs: Sequence[api.VolumeLabels]
    ) -> dict[str, _Place]:
        """Return where the data is or would be, or raise StepFailed if it can't be replaced."""
        spare = await self._find_spare()
        options_by_name = {name: spec.options for name, spec in zip(names, specs, strict=False)}
        found: dict[str, _Place] = {}
        for name in names:
            options: Mapping[str, str] = {}
            if is_folder(name):
                folder = await self._resolve_folder(name, exists=False)
            else:
                volume = await self._runtime.volumes.inspect(check_name(name))
                if await asyncio.to_thread(_takes_options, volume):
                    volume.options.update(options_by_name.get(name, {}))
                if volume.driver == "local" and binds_folder(options := volume.options):
                    folder = await self._resolve_folder(options.get("device", "/"), exists=False)
                else:
                    folder = _plain_folder(volume).resolve()
            await asyncio.to_thread(places.check_no_mount_inside, name, folder)
            found[name] = _Place(
                folder, await finish_in_thread(_make_spare, folder, spare), options
            )
        folders = {name: place.folder for name, place in found.items()}
        await asyncio.to_thread(places.check_separate, folders)
        return found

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

    async def make_staging(
        self, transfer_id: str, names: Sequence[str], specs: Sequence[api.VolumeLabels] = ()
    ) -> dict[str, Path]:
        """Return the path of each volume's copy. Only the parents of these paths are created."""
        found = await self._find_places(names, specs)
        return {
            name: await _make_entry(place.spare, transfer_id, "staging", name)
            for name, place in found.items()
        }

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
        spares = await self._list_spares()
        for parent in (self._memory, *(spare / "transfers" for spare in spares)):
            for folder in _list_folder(parent):
                journals = (
                    spare / "transfers" / folder.name / name
                    for spare in spares
                    for name in (_JOURNAL, _REVERTING)
                )
                is_busy = folder.name in self._holders_by_id or any(map(Path.exists, journals))
                if is_unneeded(folder.name) and not is_busy:
                    await asyncio.to_thread(remove_tree, folder)
        with suppress(OSError):
            self._memory.rmdir()
        await self._remove_empty_spares()

    async def _remove_empty_spares(self) -> None:
        """Leave nothing on a data disk that has neither a transfer nor a kept folder."""
        spares = await self._list_spares()
        if not spares or self._holders_by_id or _list_folder(spares[0] / "transfers"):
            return
        for spare in spares[1:]:
            for folder in (*_list_folder(spare / "kept"), *_list_folder(spare), spare):
                with suppress(OSError):
                    folder.rmdir()
            if not spare.exists():
                (spares[0] / "disks" / _digest(spare)).unlink(missing_ok=True)

    async def install(self, step: api.VolumeStep) -> None:
        """Give all staging folders their volumes' names, or none. Keep the replaced folders."""
        async with self._renaming:
            transfer = await self._transfer_folder(step.transfer_id)
            await uninterrupted(self._finish_journal(transfer))
            if not (transfer / _INSTALLED).exists():
                journal = await self._plan_install(step)
                await finish_in_thread(make_folder, transfer)
                await uninterrupted(self._commit_install(transfer, journal))

    async def revert(self, step: api.VolumeStep) -> None:
        """Undo the transfer's install, as far as it has happened."""
        async with self._renaming:
            transfer = await self._transfer_folder(step.transfer_id)
            for path in filter(Path.exists, (transfer / _JOURNAL, transfer / _INSTALLED)):
                if not Journal.read(path).can_undo():
                    raise StepFailed("The replaced data can't be put back, because it is gone.")
                await finish_in_thread(Rename.plan(path, transfer / _REVERTING).perform)
            await uninterrupted(self._finish_journal(transfer))

    async def _plan_install(self, step: api.VolumeStep) -> Journal:
        found = await self._find_places(step.volumes, step.install.labels)
        await self.check_no_outside_writer(step.volumes)
        sources = await self._find_sources(step, found)
        journal = Journal()
        for name, place in found.items():
            await self._plan_exchange(step, name, sources[name], place, journal)
        specs = dict(zip(found, step.install.labels, strict=False))
        for name in (name for name in found if not is_folder(name)):
            journal.labels[name] = dict(specs.get(name, api.VolumeLabels()).labels)
            journal.options[name] = dict(found[name].options)
            if not os.path.lexists((await self._runtime.volumes.inspect(name)).mountpoint):  # noqa: ASYNC240
                journal.created.append(name)
        for spare in {place.spare for place in found.values()}:
            await finish_in_thread(make_folder, spare)
            await asyncio.to_thread(sync_file_system, spare)
        return journal

    async def _find_sources(
        self, step: api.VolumeStep, found: Mapping[str, _Place]
    ) -> dict[str, Path]:
        """Return the folder with each volume's new data, or raise StepFailed if one is missing."""
        sources: dict[str, Path] = {}
        kept = await self._get_kept(step.install.kept_id) if step.install.kept_id else []
        for number, (name, place) in enumerate(found.items()):
            paths = [folder / entry_name(step.install.sources[number]) for folder in kept]
            paths = paths or [await _make_entry(place.spare, step.transfer_id, "staging", name)]
            for path in paths:
                if path.is_dir() and not path.is_symlink():
                    sources[name] = path
            if name not in sources:
                raise StepFailed(f"The copy of {describe_volume(name)} is missing. Try again.")
        return sources

    async def _plan_exchange(
        self, step: api.VolumeStep, name: str, source: Path, place: _Place, journal: Journal
    ) -> None:
        """Add one volume's changes to the journal, and make the copies that they need."""

        async def copy_to_spare(original: Path) -> Path:
            copy = await _make_entry(place.spare, step.transfer_id, "copies", name)
            copy.mkdir(exist_ok=True)
            await copy_folder(original, copy, fills=[copy])
            return copy

        async def keep(old: Path) -> Path:
            kept = await self._make_kept(step, "replaced", place.spare) / entry_name(name)
            journal.renames.append(Rename.plan(old, kept))
            return kept

        folder = place.folder
        top = await asyncio.to_thread(places.find_top, folder)
        if top == folder:
            kept = await keep(await copy_to_spare(folder))
            journal.refills.append(Refill(str(source), str(folder), str(kept)))
            return
        if top != await asyncio.to_thread(places.find_top, source):
            source = await copy_to_spare(source)  # It is a kept folder on another disk.
        if folder.exists():
            await keep(folder)
        elif place.options or is_folder(name):
            await finish_in_thread(folder.parent.mkdir, parents=True, exist_ok=True)
        journal.renames.append(Rename.plan(source, folder))

    async def _commit_install(self, transfer: Path, journal: Journal) -> None:
        await asyncio.to_thread(write_durably, transfer / _JOURNAL, journal.encode())
        await self._finish_journal(transfer)

    async def _finish_journal(self, transfer: Path) -> None:
        """Finish an install or its revert, if one has begun. If the install fails, undo it."""
        volumes = self._runtime.volumes
        if (path := transfer / _REVERTING).exists():
            journal = Journal.read(path)
            await journal.undo()
            for name in journal.created:
                await volumes.unregister(name)
            await self._rebind_mounts(journal)
            path.unlink()
            await asyncio.to_thread(fsync_folder, transfer)
        elif (path := transfer / _JOURNAL).exists():
            journal = Journal.read(path)
            try:
                for name, labels in journal.labels.items():
                    await volumes.register(name, labels, journal.options.get(name, {}))
                await journal.perform()
            except (RuntimeFailed, StepFailed, OSError, FatalDiskError):
                await asyncio.to_thread(Rename.plan(path, transfer / _REVERTING).perform)
                await self._finish_journal(transfer)
                raise
            await self._rebind_mounts(journal)
            await asyncio.to_thread(Rename.plan(path, transfer / _INSTALLED).perform)

    async def _rebind_mounts(self, journal: Journal) -> None:
        folders = [Path(change.target) for change in (*journal.renames, *journal.refills)]
        await asyncio.to_thread(VolumeMounts(self._identity).rebind, folders)

    async def finish_installs(self) -> None:
        """Finish the installs and reverts that a crash has interrupted, before any task starts."""
        spare = await self._runtime.volumes.find_spare_folder()
        for transfer in _list_folder(spare / "transfers") if spare else ():
            await self._finish_journal(transfer)

    async def retire(self, step: api.VolumeStep) -> None:
        """Turn volumes into kept folders, so that the node no longer has them."""
        async with self._renaming:
            for name, folder in (await self.find_movable(step.volumes, exist=False)).items():
                # If the step is repeated, a new volume may have taken the name.
                if folder.exists() and name not in await self._list_retired(step):
                    kept = await self._make_kept(step, "moved", await self._find_spare())
                    await finish_in_thread(Rename.plan(folder, kept / name).perform)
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
                size_bytes=await asyncio.to_thread(sum, map(tree_bytes, folders)),
                in_use=True,  # Pruning never removes a kept folder.
            )
            for kept, folders in await self._read_kept()
        ]

    async def measure_old_kept(self, now_ns: int) -> int:
        """Return the bytes of the replaced folders that users should be reminded of now."""
        old = [
            folder
            for kept, folders in await self._read_kept()
            for folder in folders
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
                # The rename ensures that nobody restores a half-deleted folder, even after a crash.
                trashes: list[Path] = []
                for folder in await self._get_kept(kept_id):
                    trashes.append(trash := folder.parent.with_name("transfers") / trash_id)
                    await finish_in_thread(make_folder, trash.parent)
                    await finish_in_thread(Rename.plan(folder, trash).perform)
            freed = await asyncio.to_thread(sum, map(tree_bytes, trashes))
            for trash in trashes:
                await asyncio.to_thread(remove_tree, trash)
        await self._remove_empty_spares()
        return freed

    async def _list_spares(self) -> list[Path]:
        """Return the runtime's spare folder, and then those of the mounted data disks."""
        spare = await self._runtime.volumes.find_spare_folder()
        return await asyncio.to_thread(_list_spares, spare) if spare else []

    async def _read_kept(self) -> list[tuple[api.KeptFolder, list[Path]]]:
        return await asyncio.to_thread(_read_kept, await self._list_spares())

    async def _get_kept(self, kept_id: str) -> list[Path]:
        """Return a kept folder's part on each disk."""
        for kept, folders in await self._read_kept():
            if kept.id == kept_id:
                return folders
        raise StepFailed(
            f"The node has no kept folder {kept_id}. List them with `swarmctl volume ls --kept`."
        )

    async def _make_kept(self, step: api.VolumeStep, reason: str, spare: Path) -> Path:
        """Return the transfer's kept folder, and create it if it is missing."""
        parent, kept_id = spare / "kept", self._kept_id(step)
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


def entry_name(name: str) -> str:
    """Return the file name for the copy of a volume or folder, or raise StepFailed."""
    if not is_folder(name):
        return check_name(name)
    if len(entry := quote(name, safe="")) > _FILE_NAME_LENGTH_MAX:
        raise StepFailed(f"The path {name} is too long for backups. Use a shorter link to it.")
    return entry


async def _make_entry(spare: Path, transfer_id: str, kind: str, name: str) -> Path:
    """Return the path of a transfer's copy of a volume or folder, and create its parent."""
    parent = spare / "transfers" / check_name(transfer_id) / kind
    await finish_in_thread(make_folder, parent)
    return parent / entry_name(name)


def _make_spare(folder: Path, own: Path) -> Path:
    """Return the spare folder for a folder's copies, and create it. `own` is the runtime's."""
    top = places.find_top(folder)
    # Tasks can reach every other place on the disk of a mount point.
    if top in (folder, places.find_top(own)):
        return own
    spare = top / f"{places.SPARE_PREFIX}{_digest(own)}"
    make_folder(own / "disks")
    with suppress(FileExistsError):
        (own / "disks" / _digest(spare)).symlink_to(spare)
    fsync_folder(own / "disks")
    with suppress(FileExistsError):
        spare.mkdir(mode=0o700)
    if not _is_private(spare):
        raise StepFailed(f"{spare} must be a folder that only root can use. Remove it.")
    return spare


def _list_spares(own: Path) -> list[Path]:
    return [own, *filter(_is_private, map(Path.readlink, _list_folder(own / "disks")))]


def _is_private(folder: Path) -> bool:
    try:
        found = folder.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and not found.st_uid and not found.st_mode & 0o077


def _digest(path: Path) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:12]


def _takes_options(volume: api.Volume) -> bool:
    """Return True if the volume would get its driver options from the next task that mounts it."""
    # Only Docker says when a volume was created, and it never changes the options afterwards.
    folder = Path(volume.mountpoint)
    return not (volume.options or volume.created_at_ns) and (
        not folder.exists() or is_empty(folder)
    )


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


def _read_kept(spares: Iterable[Path]) -> list[tuple[api.KeptFolder, list[Path]]]:
    found: dict[tuple[str, str], tuple[api.KeptFolder, list[Path]]] = {}
    for folder in (folder for spare in spares for folder in _list_folder(spare / "kept")):
        if (name := _KEPT_NAME.fullmatch(folder.name)) and (entries := _list_folder(folder)):
            new = api.KeptFolder(id=name[1], kept_at_ns=int(name[2]), has_moved=name[3] == "moved")
            kept, folders = found.setdefault((name[1], name[3]), (new, []))
            kept.volumes[:] = sorted([*kept.volumes, *(unquote(path.name) for path in entries)])
            folders.append(folder)
    return sorted(found.values(), key=lambda pair: pair[0].kept_at_ns)
