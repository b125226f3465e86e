"""The snapshots that this node keeps, and their records (docs/design/snapshots.md).

A snapshot is in its dataset's folder of copies, so that a stream can start from it. A stream can
write anything there. So only a record outside the pool makes a subvolume a snapshot.
"""

from __future__ import annotations

import asyncio
import errno
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from google.protobuf.message import DecodeError

from swarm import api
from swarm.host.disk import fsync_folder, make_folder, write_durably
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.model.snapshots import SNAPSHOTS_PER_DATASET_MAX
from swarm.worker.core import events
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool.pool import Pool


class SnapshotStore:
    """Delivers SnapshotsListed after each change. Methods raise StepFailed or OSError."""

    def __init__(self, pool: Pool, records: Path) -> None:
        self.deliver: Callable[[events.Event], None] = lambda _: None
        self._pool = pool
        self._records = records
        # Maps a dataset's id to its snapshots, oldest first.
        self._stored: dict[str, Sequence[api.VolumeBackup]] | None = None
        self._load_lock = asyncio.Lock()
        self._lock_by_dataset_id = defaultdict[str, asyncio.Lock](asyncio.Lock)
        # A standby must not be sent again what it has just deleted.
        self._deleted_ids_by_dataset_id = defaultdict[str, deque[str]](
            lambda: deque(maxlen=SNAPSHOTS_PER_DATASET_MAX)
        )

    def path_of(self, dataset_id: str, snapshot_id: str) -> Path:
        return self._pool.copies_of(dataset_id) / check_name(snapshot_id)

    async def load(self) -> None:
        """Read the records, unless that is done. It needs the pool, if the node has one."""
        async with self._load_lock:
            if self._stored is None:
                if self._pool.exists:
                    await self._pool.open()
                self._stored = await finish_in_thread(self._read_records)
                self.report()

    def report(self) -> None:
        if self._stored is not None:
            self.deliver(events.SnapshotsListed(dict(self._stored)))

    def _read_records(self) -> dict[str, Sequence[api.VolumeBackup]]:
        found = defaultdict[str, list[api.VolumeBackup]](list)
        for path in self._records.glob("*/[!.]*"):
            with suppress(DecodeError):
                record = api.VolumeBackup.FromString(path.read_bytes())
                is_named = (record.dataset_id, record.id) == (path.parent.name, path.name)
                if is_named and self.path_of(record.dataset_id, record.id).exists():
                    found[record.dataset_id].append(record)
                    continue
            path.unlink()  # Otherwise a stream could create the snapshot that it names.
        return {key: _sort_by_age(records) for key, records in found.items()}

    async def list_snapshots(self, dataset_id: str) -> Sequence[api.VolumeBackup]:
        """Return the dataset's snapshots, oldest first."""
        await self.load()
        return (self._stored or {}).get(dataset_id, ())

    def peek_all(self) -> dict[str, Sequence[api.VolumeBackup]]:
        return dict(self._stored or {})

    def list_deleted(self, dataset_id: str) -> list[str]:
        return list(self._deleted_ids_by_dataset_id.get(dataset_id, ()))

    async def find_snapshot(self, dataset_id: str, snapshot_id: str) -> Path:
        if all(one.id != snapshot_id for one in await self.list_snapshots(dataset_id)):
            raise StepFailed(
                f"The node no longer has the snapshot {check_name(snapshot_id)}. It has expired, "
                "or has given way to live data."
            )
        return self.path_of(dataset_id, snapshot_id)

    @asynccontextmanager
    async def hold(self, dataset_id: str) -> AsyncGenerator[set[str]]:
        """Yield the ids of the dataset's snapshots. No other is taken or deleted meanwhile."""
        async with self._lock_by_dataset_id[dataset_id]:
            yield {one.id for one in await self.list_snapshots(dataset_id)}

    async def add_record(self, record: api.VolumeBackup) -> None:
        """Keep a subvolume that is complete and durable. The caller must `hold` the dataset."""

        async def add() -> None:
            folder = self._records / check_name(record.dataset_id)
            await asyncio.to_thread(make_folder, self._records)
            await asyncio.to_thread(make_folder, folder)
            await asyncio.to_thread(write_durably, folder / record.id, record.SerializeToString())
            kept = await self.list_snapshots(record.dataset_id)
            self._set_snapshots(record.dataset_id, [*kept, record])

        await uninterrupted(add())

    def _set_snapshots(self, dataset_id: str, snapshots: Iterable[api.VolumeBackup]) -> None:
        stored = {**(self._stored or {}), dataset_id: _sort_by_age(snapshots)}
        self._stored = {key: kept for key, kept in stored.items() if kept}
        self.report()

    async def delete(
        self, snapshots: Iterable[api.VolumeBackup], *, is_wanted: bool = False
    ) -> None:
        """Delete snapshots. With `is_wanted`, a standby takes them again."""
        ids_by_dataset_id = defaultdict[str, list[str]](list)
        for one in snapshots:
            ids_by_dataset_id[one.dataset_id].append(one.id)
        for dataset_id, ids in ids_by_dataset_id.items():
            async with self.hold(dataset_id) as kept_ids:
                self._deleted_ids_by_dataset_id[dataset_id].extend(() if is_wanted else ids)
                await uninterrupted(self._delete_held(dataset_id, kept_ids.intersection(ids)))

    async def _delete_held(self, dataset_id: str, ids: set[str]) -> None:
        kept = [one for one in await self.list_snapshots(dataset_id) if one.id not in ids]
        await asyncio.to_thread(self._delete_records, dataset_id, ids)
        self._set_snapshots(dataset_id, kept)
        await asyncio.to_thread(self._delete_subvolumes, dataset_id, ids)

    def _delete_records(self, dataset_id: str, ids: set[str]) -> None:
        folder = self._records / dataset_id
        for key in ids:
            (folder / key).unlink(missing_ok=True)
        if ids:
            fsync_folder(folder)
        with suppress(OSError):
            folder.rmdir()

    def _delete_subvolumes(self, dataset_id: str, ids: set[str]) -> None:
        for key in ids:
            try:
                btrfs.delete_subvolume(self.path_of(dataset_id, key))
            except OSError as error:
                # The kernel keeps a subvolume that is being sent. The next copy deletes it.
                if error.errno != errno.EPERM:
                    raise
        if ids and not any((folder := self._pool.copies_of(dataset_id)).iterdir()):
            btrfs.delete_subvolume(folder)


def _sort_by_age(snapshots: Iterable[api.VolumeBackup]) -> list[api.VolumeBackup]:
    return sorted(snapshots, key=lambda one: (one.taken_at_ns, one.id))
