"""The oci runtime's own volumes. Each is a folder with a JSON ownership record beside it."""

from __future__ import annotations

import asyncio
import errno
import json
import secrets
import threading
import time
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from swarm import api
from swarm.host.trees import remove_tree, tree_bytes
from swarm.images.layout import replace_file
from swarm.model.calls.rejections import ErrorKind, volume_in_use_message
from swarm.model.messages import copy_with
from swarm.model.volumes import is_named_volume
from swarm.worker.drivers.oci.bundle import VOLUME_NAME
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused, TaskRun
from swarm.worker.runtime.mounts import own_volume_names
from swarm.worker.runtime.rootfs import is_empty
from swarm.worker.runtime.volumes import Volumes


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
    def reserve_for(self, run: TaskRun) -> Generator[None]:
        """Protect a task's volumes from removal while its container is being created."""
        self._reserved[run.task_id] = own_volume_names(run)
        try:
            yield
        finally:
            del self._reserved[run.task_id]

    def claim(self, run: TaskRun) -> tuple[api.Mount, ...]:
        """Record that the task's volumes outside generations are ours, and return its mounts.

        A mount without options gets those with which its volume last worked. Raise RuntimeRefused
        if a mount's options would hide the files of a local volume.

        Call this blocking method before creating the volumes, so that a crash can't leave one
        without an owner.
        """
        completed = tuple(map(copy_with, run.container.mounts))
        named = [m for m in completed if m.source in own_volume_names(run)]
        for mount in named:
            self._check_hides_nothing(mount)
        for mount in named:
            self.directory.mkdir(parents=True, exist_ok=True)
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

    def _list_folders(self) -> list[Path]:
        found = self.directory.iterdir() if self.directory.is_dir() else ()
        return sorted(path for path in found if VOLUME_NAME.fullmatch(path.name) and path.is_dir())

    async def list_outside(self) -> Collection[str]:
        def has_data(path: Path) -> bool:
            record = self._read_record(path.name)
            is_outside = record.get("cluster_id") != self._cluster_id
            return is_outside and ("options" in record or not is_empty(path))

        try:
            return await asyncio.to_thread(
                lambda: [path.name for path in self._list_folders() if has_data(path)]
            )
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
            for path in self._list_folders()
            if self._is_ours(record := self._read_record(path.name))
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
                raise RuntimeRefused(volume_in_use_message(name, users), kind=ErrorKind.IN_USE)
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

    async def inspect(self, name: str) -> api.Volume:
        folder = self.directory / name
        record = await asyncio.to_thread(lambda: self._read_record(name) if folder.exists() else {})
        options = record.get("options", {})
        return api.Volume(name=name, driver="local", mountpoint=str(folder), options=options)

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
