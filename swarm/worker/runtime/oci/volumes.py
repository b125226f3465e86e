"""Volumes that outlive their tasks: folders, each with a record beside it of whose it is."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from swarm import api
from swarm.worker.images.room import tree_bytes
from swarm.worker.runtime.mounts import volume_names
from swarm.worker.runtime.oci.bundle import VOLUME_NAME
from swarm.worker.runtime.port import Mount, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.volumes import Volume, node_volume


class OciVolumes:
    """A Volumes (runtime/volumes.py). `users()` maps volumes' names to the tasks that have them.

    A volume is of the swarm whose task had it last: a node that joins another one keeps what is
    there, and shows it once a task asks for it. One without a record is older than records are.
    """

    def __init__(
        self, directory: Path, cluster_id: str, users: Callable[[], dict[str, list[str]]]
    ) -> None:
        self.directory = directory
        self._cluster_id = cluster_id
        self._users = users
        # Of tasks whose containers are being made.
        self._reserved: dict[str, Collection[str]] = {}
        self._claiming = threading.Lock()
        self._delete_lock = asyncio.Lock()
        self._deleting: set[asyncio.Task[int]] = set()
        # An agent was killed while it deleted them.
        self._leftovers = [*directory.glob(".*.gone")]

    @contextmanager
    def reserve_for(self, task_id: str, mounts: Sequence[Mount]) -> Generator[None]:
        """While the task's container is made: nobody takes its volumes away."""
        self._reserved[task_id] = volume_names(mounts)
        try:
            yield
        finally:
            del self._reserved[task_id]

    def claim(self, mounts: Sequence[Mount]) -> None:
        """Makes volumes that a task is about to get this swarm's. Blocking.

        A volume is made after its record, so a crash leaves none that nobody knows the slot of.
        """
        self.directory.mkdir(parents=True, exist_ok=True)
        for mount in mounts:
            if mount.kind == "volume" and mount.source:
                with self._claiming:
                    self._claim_volume(mount)

    def _claim_volume(self, mount: Mount) -> None:
        exists = (self.directory / mount.source).exists()
        before = self._read_record(mount.source) if exists else {}
        if before.get("cluster_id") == self._cluster_id:
            return
        record = {
            "cluster_id": self._cluster_id,
            "created_at_ns": before.get("created_at_ns", time.time_ns()),
            "labels": dict(mount.volume_labels),
        }
        path = self._record_path(mount.source)
        fresh = path.with_name(f"{path.name}.new")
        with fresh.open("w") as file:
            file.write(json.dumps(record))
            file.flush()
            os.fsync(file.fileno())
        fresh.replace(path)

    def _own_volumes(
        self, names: Collection[str] | None = None
    ) -> list[tuple[Path, dict[str, Any]]]:
        """This swarm's volumes by name, with their records. Blocking."""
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
            ]

        try:
            return await asyncio.to_thread(read)
        except OSError as error:
            raise RuntimeFailed(f"cannot list volumes: {error}") from None

    async def list(self) -> list[Volume]:
        used = self._in_use()
        return await asyncio.to_thread(self._list_volumes, used.keys())

    def _list_volumes(self, used: Collection[str]) -> list[Volume]:
        return [
            Volume(
                name=path.name,
                driver="local",
                mountpoint=str(path),
                created_at_ns=record.get("created_at_ns", 0),
                labels=record.get("labels", {}),
                in_use=path.name in used,
            )
            for path, record in self._own_volumes()
        ]

    async def remove(self, name: str) -> int | None:
        if not VOLUME_NAME.fullmatch(name):
            raise RuntimeRefused(f'"{name}" is not a volume name')
        try:
            # At once: what is free now may be somebody's while the others are deleted.
            folder = self._move_to_trash(name)
            deleting = asyncio.create_task(self._empty_trash(folder))
            self._deleting.add(deleting)
            deleting.add_done_callback(self._deleting.discard)
            return await asyncio.shield(deleting)
        except OSError as error:
            raise RuntimeFailed(f"remove {name}: {error.strerror}") from None

    def _move_to_trash(self, name: str) -> Path:
        """Where it is to be deleted. Raises RuntimeRefused, OSError."""
        gone = self.directory / f".{name}.{secrets.token_hex(4)}.gone"
        if self._is_ours(self._read_record(name)):
            if users := self._in_use().get(name):
                raise RuntimeRefused(f"remove {name}: volume is in use - [{', '.join(users)}]")
            with suppress(FileNotFoundError):
                (self.directory / name).rename(gone)
            self._record_path(name).unlink(missing_ok=True)
        return gone

    async def _empty_trash(self, folder: Path) -> int:
        """The bytes that it took. One at a time: tasks that start need threads as well."""
        async with self._delete_lock:
            freed = await asyncio.to_thread(_delete_folder, folder)
            while self._leftovers:
                await asyncio.to_thread(_delete_folder, self._leftovers.pop())
            return freed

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
        except (FileNotFoundError, ValueError):  # a power cut may have left it empty
            return {}


def _delete_folder(folder: Path) -> int:
    freed = tree_bytes(folder)
    if folder.exists():
        shutil.rmtree(folder)
    return freed
