"""The generations on this node's disk (docs/design/data.md).

The store's folder has these paths:

    GENERATION/.manifest      the dataset's row, once the managers have put the generation in force
    GENERATION/.complete      exists once the generation has taken over its folders
    GENERATION/.pooled        exists if the volumes are in the pool, and has the generation's id
    GENERATION/NAME/_data     a volume's files, if they aren't
    .pool, .pool.*            the btrfs pool, and its file
    .snapshots/DATASET/       a record for each snapshot that the pool keeps
    TRANSFER/                 a transfer's snapshot, and restic's own files
    .tmp-*                    folders that are being deleted, or that nothing needs after a restart

A node's folder, or a volume that binds one, keeps its files at its own path. It has an entry here
only while a restored copy waits, or after its files were replaced. NAME is then in URL encoding,
and may be a link to a folder on the same disk as that path.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import secrets
import shutil
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import quote, unquote

from google.protobuf.message import DecodeError

from swarm import api
from swarm.host.background import Background
from swarm.host.disk import fsync_folder, make_folder, write_durably
from swarm.host.trees import remove_tree, tree_bytes
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.limits import FROM_NODE
from swarm.model.volumes import is_folder
from swarm.worker.core.events import StoredGeneration
from swarm.worker.core.network.facts import router_mark
from swarm.worker.runtime.driver import Identity, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.volumes import places
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool.pool import Pool
from swarm.worker.volumes.pool.pool_file import POOL_FOLDER
from swarm.worker.volumes.pool.snapshot_store import SnapshotStore
from swarm.worker.volumes.sandbox import check_root, printable

log = logging.getLogger(__name__)

# The store has this name in the agent's state folder.
STORE_FOLDER = "generations"
# Tasks own this folder. Its parent is swarmd's, so that swarmd can rename it without being root.
DATA = "_data"
_MANIFEST, _COMPLETE, _TEMPORARY = ".manifest", ".complete", ".tmp-"
POOLED = ".pooled"
_FILE_NAME_LENGTH_MAX = 255


class Store:
    """Methods raise StepFailed, the runtime's errors, or the errors of `swarm.host.disk`."""

    def __init__(self, root: Path, identity: Identity, volumes: Volumes) -> None:
        self.root = root.absolute()
        self.pool = Pool(self.root)
        self.snapshots = SnapshotStore(self.pool, self.root / ".snapshots")
        self._volumes = volumes
        mark = router_mark(identity.cluster_id, identity.node_id)
        self._memory = Path(f"/run/swarm-transfers-{mark}")
        self._deleting = Background()
        # Deletions run one at a time, to leave threads free for starting tasks.
        self._delete_lock = asyncio.Lock()

    def start(self) -> None:
        """Finish the deletions that an earlier agent has begun."""
        for pattern in (f"{_TEMPORARY}*", f"{POOL_FOLDER}/live/*/{_TEMPORARY}*"):
            for folder in self.root.glob(pattern):
                self._start_deletion(folder)

    async def close(self) -> None:
        await self._deleting.cancel()
        shutil.rmtree(self._memory, ignore_errors=True)

    def folder_of(self, key: str) -> Path:
        """Return the folder of a generation or a transfer."""
        return self.root / check_name(key)

    def data_of(self, generation_id: str, name: str) -> Path:
        """Return where a generation stores the files of a volume or folder."""
        entry = self.plain_entry_of(generation_id, name)
        # Copies of the node's own folders stay outside the pool.
        if self.is_pooled(generation_id) and not is_folder(name) and not os.path.lexists(entry):
            return self.pool.live_of(generation_id) / entry.name / DATA
        return entry / DATA

    def plain_entry_of(self, generation_id: str, name: str) -> Path:
        return self.folder_of(generation_id) / entry_name(name)

    def is_marked_complete(self, generation_id: str) -> bool:
        return (self.folder_of(generation_id) / _COMPLETE).exists()

    def is_pooled(self, generation_id: str) -> bool:
        return (self.folder_of(generation_id) / POOLED).exists()

    async def put_in_pool(self, generation_id: str) -> None:
        """Durably give a generation an empty subvolume, unless it has one."""
        await self._mark_pooled(generation_id)
        if not (live := self.pool.live_of(generation_id)).exists():
            await finish_in_thread(btrfs.create_subvolume, live)
            await self.pool.sync()

    async def adopt_snapshot(self, generation_id: str, snapshot: Path) -> None:
        """Durably make a generation a writable copy of a snapshot, and drop its earlier files."""
        if (self.folder_of(generation_id) / _MANIFEST).exists():
            raise StepFailed("The generation is already in force.")
        await self._mark_pooled(generation_id)
        await self.pool.delete_subvolume(live := self.pool.live_of(generation_id))
        await self.pool.take_snapshot(snapshot, live, read_only=False)
        for trash in live.glob(f"{_TEMPORARY}*"):  # The sender was deleting a volume.
            self._start_deletion(trash)

    async def _mark_pooled(self, generation_id: str) -> None:
        await self.pool.open()
        if not self.is_pooled(generation_id):
            await finish_in_thread(make_folder, folder := self.folder_of(generation_id))
            await finish_in_thread(write_durably, folder / POOLED, generation_id.encode())

    def list_generations(self) -> dict[str, StoredGeneration]:
        """Map the id of each generation and transfer to what its folder has. This call blocks."""
        found = {path.name: StoredGeneration() for path in _list_folder(self._memory)}
        # If the store has its own disk, it has other entries such as lost+found.
        for folder in (one for one in _list_folder(self.root) if places.NAME.fullmatch(one.name)):
            try:
                stored = self.read_generation(folder.name)
            except (DecodeError, NotADirectoryError):
                # Without its manifest, the generation would look like unfinished work.
                log.warning("%s is damaged, so the node leaves it alone.", folder)
                continue
            # An admin's copy of a generation would look withdrawn, and retire the original.
            if stored.manifest is None or stored.manifest.generation.id == folder.name:
                found[folder.name] = stored
        return found

    def read_generation(self, generation_id: str) -> StoredGeneration:
        folder = self.folder_of(generation_id)
        try:
            manifest = api.Dataset.FromString((folder / _MANIFEST).read_bytes())
        except FileNotFoundError:
            return StoredGeneration()
        names = _name_entries(_list_folder(folder))
        is_complete = self.is_marked_complete(generation_id)
        if self.is_pooled(generation_id):
            try:
                names |= _name_entries(self.pool.live_of(generation_id).iterdir())
            except OSError:
                # A generation that looked empty would be deleted.
                names |= {one.name for one in manifest.volumes if not places.path_of(one)}
            # Tasks then wait, and the core repeats StoreManifest until that has mounted the pool.
            is_complete &= self.pool.file.is_mounted
        return StoredGeneration(manifest, names, is_complete)

    def write_manifest(self, manifest: api.Dataset) -> None:
        """Store a manifest durably. An unchanged one needs no room on the disk."""
        folder, data = self.folder_of(manifest.generation.id), manifest.SerializeToString()
        with suppress(FileNotFoundError, DecodeError):
            if api.Dataset.FromString((folder / _MANIFEST).read_bytes()) == manifest:
                return
        make_folder(folder)
        write_durably(folder / _MANIFEST, data)

    def mark_complete(self, generation_id: str) -> None:
        write_durably(self.folder_of(generation_id) / _COMPLETE, b"")

    def make_entry(self, generation_id: str, name: str, near: Path | None = None) -> Path:
        """Create the parent of `data_of`, and return that path. This call blocks.

        With `near`, the path can be renamed to that folder, unless that is a mount point.
        """
        entry = self.plain_entry_of(generation_id, name)
        data = entry / DATA if near else self.data_of(generation_id, name)
        if data.parent != entry:
            data.parent.mkdir(mode=0o700, exist_ok=True)  # This fails if the pool isn't mounted.
            return data
        make_folder(entry.parent)
        top = places.find_top(near or entry)
        # Tasks can reach every other place on the disk of a mount point.
        if not os.path.lexists(entry) and top not in (near, places.find_top(entry)):
            digest = hashlib.sha256(os.fsencode(entry)).hexdigest()[:12]
            entry.symlink_to(top / f"{places.SPARE_PREFIX}{digest}")
            fsync_folder(entry.parent)
        if not entry.is_symlink():
            make_folder(entry)
            return data
        if not os.path.lexists(entry.readlink()):
            make_folder(entry.readlink())
        places.check_private(entry.readlink())
        return data

    async def make_work_folder(self, transfer_id: str) -> Path:
        """Return a folder on the volumes' file system, which lasts as long as the transfer."""
        check_root()
        await finish_in_thread(make_folder, work := self.folder_of(transfer_id))
        return work

    def make_memory_folder(self, transfer_id: str, name: str) -> Path:
        """Return a folder for small files, which works on a full disk and is lost in a reboot."""
        return self._make_in_memory(Path(check_name(transfer_id), check_name(name)))

    def _make_in_memory(self, path: Path) -> Path:
        check_root()
        self._memory.mkdir(mode=0o700, exist_ok=True)
        (self._memory / path).mkdir(parents=True, exist_ok=True)
        return self._memory / path

    @contextmanager
    def use_socket_folder(self) -> Generator[Path]:
        """Yield an empty folder in memory, and delete it afterwards."""
        folder = self._make_in_memory(Path(_name_temporary()))
        try:
            yield folder
        finally:
            self._delete_from_memory(folder.name)

    @contextmanager
    def use_temporary_folder(self) -> Generator[Path]:
        """Yield an empty folder on the disk, and delete it afterwards."""
        make_folder(folder := self.root / _name_temporary())
        try:
            yield folder
        finally:
            self._deleting.spawn(self._delete_quietly(folder))

    def _delete_from_memory(self, name: str) -> None:
        shutil.rmtree(self._memory / name, ignore_errors=True)
        with suppress(OSError):
            self._memory.rmdir()

    def remove(self, key: str, name: str = "") -> asyncio.Task[int | None]:
        """Remove a generation or one of its volumes. The task deletes the files, and counts them.

        The rename ensures that nobody uses a half-deleted folder, even after a crash.
        """
        folder = self.data_of(key, name).parent if name else self.folder_of(key)
        is_in_pool = folder.is_relative_to(self.pool.root)
        trash = (folder.parent if is_in_pool else self.root) / _name_temporary()
        if is_in_pool:
            self._check_mounted()
        if not name:
            self._delete_from_memory(key)
        if os.path.lexists(folder):
            folder.rename(trash)
            fsync_folder(folder.parent)
        return self._start_deletion(trash)

    def _check_mounted(self) -> None:
        if not self.pool.file.is_mounted:
            raise StepFailed("The node's btrfs pool isn't mounted. See why in its log.")

    def _start_deletion(self, trash: Path) -> asyncio.Task[int | None]:
        if trash.is_relative_to(self.pool.root):
            return self._deleting.spawn(self._delete_quietly(trash))
        # The subvolume gives up its name immediately, because a transfer may use the id again.
        with suppress(OSError):
            if not self.is_pooled(key := (trash / POOLED).read_text()):
                self.pool.live_of(key).rename(self.pool.name_temporary(trash.name))
        return self._deleting.spawn(self._delete_quietly(trash))

    def _delete_subvolumes(self, trash: Path) -> int:
        """Delete the subvolumes of a removed generation or volume. Return the bytes freed."""
        if trash.is_relative_to(self.pool.root):
            for nested in btrfs.list_nested(trash.parent) if trash.exists() else ():
                if nested.is_relative_to(trash):
                    btrfs.delete_subvolume(nested)
            # The folder may have come with a hostile copy, so its marks and links mean nothing.
            freed_bytes = tree_bytes(trash)
            remove_tree(trash)
            return freed_bytes
        if not (trash / POOLED).exists():
            return 0
        self._check_mounted()
        freed_bytes = tree_bytes(subvolume := self.pool.name_temporary(trash.name))
        btrfs.delete_subvolume(subvolume)
        sync_file_system(self.pool.root)
        return freed_bytes

    async def _delete_quietly(self, trash: Path) -> int | None:
        try:
            async with self._delete_lock:
                freed_bytes = await finish_in_thread(self._delete_subvolumes, trash)
                freed_bytes += await asyncio.to_thread(_delete_with_spares, trash)
                if await asyncio.to_thread(os.path.lexists, trash):
                    await self._volumes.delete_folder(trash)
                    return None
        except (OSError, StepFailed, RuntimeFailed, RuntimeRefused) as error:
            log.warning("%s can't be deleted: %s", trash, error)
            return None
        return freed_bytes


def entry_name(name: str) -> str:
    """Return the file name for the copy of a volume or folder, or raise StepFailed."""
    if not is_folder(name):
        return check_name(name)
    if len(entry := quote(name, safe="")) > _FILE_NAME_LENGTH_MAX:
        raise StepFailed(f"The path {name} is too long for backups. Use a shorter link to it.")
    return entry


def name_file(path: bytes) -> str:
    """Return "VOLUME/FILE" for a path that is relative to a generation's subvolume."""
    return printable(path.replace(f"/{DATA}/".encode(), b"/", 1))


def list_volumes(snapshot: Path) -> list[str]:
    """Return a subvolume's volumes. Raise StepFailed if a link could mislead a task or a tool."""
    names: list[str] = []
    for entry in snapshot.iterdir():
        # A hidden folder is a volume that the sender is deleting.
        is_hidden, data = entry.name.startswith("."), entry / DATA
        check_name(entry.name.removeprefix("."))
        # A volume's entry has no `_data` while its folder is being created.
        for path in (entry, data):
            if path.is_symlink() or (path.exists() and not path.is_dir()):
                raise StepFailed(f"The copy's volume {entry.name} is not an ordinary folder.")
        if data.exists() and not is_hidden:
            names.append(entry.name)
    if len(names) > FROM_NODE.items:
        raise StepFailed("The copy has too many volumes.")
    return sorted(names)


def check_no_nested(live: Path) -> None:
    """Raise StepFailed if a snapshot of the generation's subvolume would lack files."""
    for nested in btrfs.list_nested(live):
        raise StepFailed(
            f"A task has created the btrfs subvolume {name_file(bytes(nested.relative_to(live)))}, "
            "whose files a copy would omit. Move its files to an ordinary folder, and delete it."
        )


def _name_temporary() -> str:
    return f"{_TEMPORARY}{secrets.token_hex(8)}"


def _delete_with_spares(trash: Path) -> int:
    """Delete a generation or an entry, with its folders on other disks. Return the bytes freed."""
    links = [trash] if trash.is_symlink() else filter(Path.is_symlink, _list_folder(trash))
    spares = [one for one in map(Path.readlink, links) if one.name.startswith(places.SPARE_PREFIX)]
    freed_bytes = 0
    for folder in (*filter(places.is_private, spares), trash):
        freed_bytes += tree_bytes(folder)
        remove_tree(folder)
    return freed_bytes


def _name_entries(entries: Iterable[Path]) -> frozenset[str]:
    """Return the volumes that these entries store. A link counts even if its disk is missing."""
    visible = (one for one in entries if not one.name.startswith("."))
    return frozenset(
        unquote(one.name) for one in visible if one.is_symlink() or (one / DATA).exists()
    )


def _list_folder(folder: Path) -> list[Path]:
    """Return a folder's entries, except the hidden ones. A missing folder has none."""
    try:
        return [path for path in folder.iterdir() if not path.name.startswith(".")]
    except FileNotFoundError:
        return []
