"""The oci runtime's volumes, each stored as a folder with a JSON ownership record beside it."""

from __future__ import annotations

import asyncio
import errno
import json
import secrets
import threading
import time
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from swarm import api
from swarm.host.disk import make_folder, write_durably
from swarm.host.trees import remove_tree, tree_bytes
from swarm.images.layout import replace_file
from swarm.model.calls.rejections import volume_in_use_message
from swarm.model.messages import copy_with
from swarm.model.volumes import is_named_volume
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.mounts import is_on_local_disk, volume_names
from swarm.worker.runtime.oci.bundle import VOLUME_NAME
from swarm.worker.runtime.oci.rootfs import is_empty
from swarm.worker.runtime.volumes import Volumes, node_volume


class OciVolumes(Volumes):
    """The `Volumes` interface, backed by local folders.

    `users()` maps each volume name to the tasks that use it.

    A volume belongs to the cluster whose task used it last. A node that joins another cluster keeps
    its volumes, but lists one only after a task has mounted it. Volumes without a record count as
    ours.
    """

    def __init__(
        self, directory: Path, cluster_id: str, users: Callable[[], dict[str, list[str]]]
    ) -> None:
        self.directory = directory
        self._cluster_id = cluster_id
        self._users = users
        # Maps each task whose container is being created to the names of its volumes.
        self._reserved: dict[str, Collection[str]] = {}
        self._claiming = threading.Lock()
        self._delete_lock = asyncio.Lock()
        self._deleting: set[asyncio.Task[int]] = set()
        # Find the volumes that an earlier agent was still deleting when it crashed.
        self._leftovers = [*directory.glob(".*.gone")]

    @contextmanager
    def reserve_for(self, task_id: str, mounts: Sequence[api.Mount]) -> Generator[None]:
        """Protect a task's volumes from removal while its container is being created."""
        self._reserved[task_id] = volume_names(mounts)
        try:
            yield
        finally:
            del self._reserved[task_id]

    def claim(self, mounts: Sequence[api.Mount]) -> tuple[api.Mount, ...]:
        """Record that the named volumes in `mounts` belong to this cluster, and return the mounts.

        A mount without options gets those with which its volume last worked. Raise RuntimeRefused
        if a mount's options would hide the files of a local volume.

        Call this blocking method before creating the volumes, so that a crash can't leave one
        without an owner.
        """
        completed = tuple(map(copy_with, mounts))
        named = list(filter(is_named_volume, completed))
        for mount in named:
            self._check_hides_nothing(mount)
        self.directory.mkdir(parents=True, exist_ok=True)
        for mount in named:
            with self._claiming:
                record = self._claim_volume(mount)
            if not mount.volume_options:
                mount.volume_options.update(record.get("options", {}))
        return completed

    def _check_hides_nothing(self, mount: api.Mount) -> None:
        folder = self.directory / mount.source
        if mount.volume_options and folder.exists() and not is_empty(folder):
            raise RuntimeRefused(
                f'The volume "{mount.source}" already has files on this node, and its new '
                "options would hide them. Use another name, or remove the volume.",
                "mounts",
            )

    def _claim_volume(self, mount: api.Mount) -> dict[str, Any]:
        """Make this cluster the volume's owner, and return the volume's record."""
        exists = (self.directory / mount.source).exists()
        record = self._read_record(mount.source) if exists else {}
        if record.get("cluster_id") != self._cluster_id:
            record = {"created_at_ns": time.time_ns(), **record}
            record |= {"cluster_id": self._cluster_id, "labels": dict(mount.volume_labels)}
            replace_file(self._record_path(mount.source), json.dumps(record).encode())
        return record

    def record_options(self, mounts: Sequence[api.Mount]) -> None:
        """Record the options that these mounts set, once they have worked. This call blocks."""
        for mount in mounts:
            if is_named_volume(mount) and mount.volume_options:
                with self._claiming:
                    record = self._read_record(mount.source)
                    if record.get("options") != dict(mount.volume_options):
                        record["options"] = dict(mount.volume_options)
                        replace_file(self._record_path(mount.source), json.dumps(record).encode())

    def _own_volumes(
        self, names: Collection[str] | None = None
    ) -> list[tuple[Path, dict[str, Any]]]:
        """Read this cluster's volumes and their metadata from disk, sorted by name."""
        if not self.directory.is_dir():
            return []
        named = self.directory.iterdir() if names is None else map(self.directory.joinpath, names)
        found = [path for path in named if VOLUME_NAME.fullmatch(path.name) and path.is_dir()]
        records = [(path, self._read_record(path.name)) for path in sorted(found)]
        return [(path, record) for path, record in records if self._is_ours(record)]

    async def on_disk(self, names: Collection[str] | None = None) -> list[api.NodeVolume]:
        def read() -> list[api.NodeVolume]:
            return [
                node_volume(path.name, record.get("labels", {}))
                for path, record in self._own_volumes(names)
                if is_on_local_disk(record.get("options", {}))
            ]

        try:
            return await asyncio.to_thread(read)
        except OSError as error:
            raise RuntimeFailed(f"cannot list volumes: {error}") from None

    async def list(self) -> list[api.Volume]:
        used = self._in_use()
        return await asyncio.to_thread(self._list_volumes, used.keys())

    def _list_volumes(self, used: Collection[str]) -> list[api.Volume]:
        return [
            api.Volume(
                name=path.name,
                driver="local",
                mountpoint=str(path),
                created_at_ns=record.get("created_at_ns", 0),
                labels=record.get("labels", {}),
                options=record.get("options", {}),
                in_use=path.name in used,
            )
            for path, record in self._own_volumes()
        ]

    async def remove(self, name: str) -> int | None:
        if not VOLUME_NAME.fullmatch(name):
            raise RuntimeRefused(f'"{name}" is not a volume name')
        try:
            # Rename the volume right away, or a task could mount it while the deletion is queued.
            folder = self._move_to_trash(name)
            deleting = asyncio.create_task(self._empty_trash(folder))
            self._deleting.add(deleting)
            deleting.add_done_callback(self._deleting.discard)
            return await asyncio.shield(deleting)
        except OSError as error:
            raise RuntimeFailed(f"remove {name}: {error.strerror}") from None

    def _move_to_trash(self, name: str) -> Path:
        """Rename a volume's folder for later deletion, and return the new path.

        Raise RuntimeRefused if the volume is in use, or OSError if renaming fails.
        """
        gone = self.directory / f".{name}.{secrets.token_hex(4)}.gone"
        if self._is_ours(self._read_record(name)):
            if users := self._in_use().get(name):
                raise RuntimeRefused(volume_in_use_message(name, users))
            with suppress(FileNotFoundError):
                (self.directory / name).rename(gone)
            self._record_path(name).unlink(missing_ok=True)
        return gone

    async def _empty_trash(self, folder: Path) -> int:
        """Delete a removed volume's folder, and return the bytes freed.

        Deletions run one at a time to leave threads free for starting tasks.
        """
        async with self._delete_lock:
            freed = await asyncio.to_thread(_delete_folder, folder)
            while self._leftovers:
                await asyncio.to_thread(_delete_folder, self._leftovers.pop())
            return freed

    async def find_spare_folder(self) -> Path:
        return self.directory / ".spare"

    async def inspect(self, name: str) -> api.Volume:
        folder = self.directory / name
        record = await asyncio.to_thread(lambda: self._read_record(name) if folder.exists() else {})
        options = record.get("options", {})
        return api.Volume(name=name, driver="local", mountpoint=str(folder), options=options)

    async def register(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        def write_record() -> None:
            make_folder(self.directory)
            with self._claiming:
                record = self._claim_volume(api.Mount(source=name, volume_labels=labels))
                record |= {"options": dict(options)} if options else {}
                write_durably(self._record_path(name), json.dumps(record).encode())
                if options:
                    make_folder(self.directory / name)

        await asyncio.to_thread(write_record)

    async def unregister(self, name: str) -> None:
        with suppress(OSError):
            (self.directory / name).rmdir()  # A volume with options has an empty folder.
        self._record_path(name).unlink(missing_ok=True)

    def _in_use(self) -> dict[str, list[str]]:
        users = self._users()
        for task_id, names in self._reserved.items():
            for name in names:
                users.setdefault(name, []).append(task_id)
        return users

    def _is_ours(self, record: dict[str, Any]) -> bool:
        return record.get("cluster_id", self._cluster_id) == self._cluster_id

    def _record_path(self, name: str) -> Path:
        return self.directory / f".{name}.json"

    def _read_record(self, name: str) -> dict[str, Any]:
        try:
            return json.loads(self._record_path(name).read_text())
        # A power failure can leave the metadata file empty.
        except (FileNotFoundError, ValueError):
            return {}


def _delete_folder(folder: Path) -> int:
    freed = tree_bytes(folder)
    remove_tree(folder)
    if folder.exists():
        raise OSError(errno.ENOTEMPTY, f"some files in {folder} can't be deleted")
    return freed
