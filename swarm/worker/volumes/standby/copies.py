"""The copies that this node has sent or received, and their records (docs/design/failover.md).

A stream can write anything into a dataset's folder of copies. So a received snapshot counts only
if a record names it. The records are outside the pool, so that an unchanged copy doesn't touch it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError

from swarm import api
from swarm.host.disk import fsync_folder, make_folder, write_durably
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.worker.core import events
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.store import Store

log = logging.getLogger(__name__)

# The sandboxes of `btrfs send` and `btrfs receive` have a dataset's snapshots in this folder.
SNAPSHOTS = "/.swarm/copies"
# After this many failed receives in a row, the standby asks for everything. The snapshot that the
# streams start from may be damaged.
RECEIVE_FAILURES_MAX = 2
RETRY_S = 2.0  # A failover may be waiting for the pool.


class CopyStore:
    """A caller must `hold` a dataset while it reads or changes its snapshots or its record."""

    def __init__(self, store: Store, deliver: Callable[[events.Event], None]) -> None:
        self._store = store
        self.pool = store.pool
        # The snapshots that the node keeps are in the same folders, and aren't copies.
        self.kept = store.snapshots
        self._deliver = deliver
        self._records = store.root / ".copies"
        self._lock_by_dataset_id = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._stream_by_dataset_id: dict[str, asyncio.Task[Any]] = {}

    @asynccontextmanager
    async def hold(self, dataset_id: str, *, is_stream: bool = False) -> AsyncGenerator[None]:
        """End the dataset's incoming stream, and wait until nothing else uses its snapshots.

        With `is_stream`, the next call cancels the caller's task.
        """
        streams, task = self._stream_by_dataset_id, asyncio.current_task()
        if older := streams.pop(dataset_id, None):
            older.cancel()
        if is_stream and task:
            streams[dataset_id] = task
        try:
            async with self._lock_by_dataset_id[dataset_id]:
                yield
        finally:
            if streams.get(dataset_id) is task:
                del streams[dataset_id]

    async def close(self) -> None:
        for dataset_id in list(self._stream_by_dataset_id):
            async with self.hold(dataset_id):
                pass

    async def report_all(self) -> None:
        """Deliver CopyStored for each dataset with snapshots, as soon as the pool can be read."""
        while self.pool.exists:
            # The pool's own check reports its errors.
            with suppress(StepFailed, OSError):
                await self.pool.open()
                folders = await asyncio.to_thread(list, (self.pool.root / "copies").iterdir())
                await asyncio.gather(*(self._report_copy(folder.name) for folder in folders))
                return
            await asyncio.sleep(RETRY_S)

    async def _report_copy(self, dataset_id: str) -> None:
        async with self._lock_by_dataset_id[dataset_id]:
            if await self._has_copies(dataset_id):
                record = await asyncio.to_thread(self.read_record, dataset_id)
                self._deliver(events.CopyStored(record.copy))
                await self.delete_leftovers(dataset_id)

    async def _has_copies(self, dataset_id: str) -> bool:
        """Return True if the dataset has a folder, and that isn't there only for its snapshots."""
        async with self.kept.hold(dataset_id) as kept_ids:
            if not (folder := self.pool.copies_of(dataset_id)).exists():
                return False
            return not kept_ids or not kept_ids.issuperset(one.name for one in folder.iterdir())

    def list_datasets(self) -> list[api.Dataset]:
        """Return the rows in the records, even if the pool can't be read. This call blocks."""
        rows: list[api.Dataset] = []
        for path in sorted(self._records.glob("[!.]*")):
            with suppress(OSError, DecodeError):
                rows.append(api.CopyRecord.FromString(path.read_bytes()).dataset)
        return [row for row in rows if row.id]

    def read_record(self, dataset_id: str) -> api.CopyRecord:
        """Return the dataset's record, or one with only its id. This call blocks."""
        record = self.peek_record(dataset_id)
        if record.snapshot and (self.pool.copies_of(dataset_id) / record.snapshot).exists():
            return record
        # Otherwise a stream could create the snapshot that the record names.
        self._delete_record(dataset_id)
        return api.CopyRecord(copy=_name_only(dataset_id))

    def peek_record(self, dataset_id: str) -> api.CopyRecord:
        """Return the stored record or an empty one, without `hold`. Its snapshot may be gone."""
        with suppress(FileNotFoundError, DecodeError):
            return api.CopyRecord.FromString(self._record_of(dataset_id).read_bytes())
        return api.CopyRecord()

    async def mark_damaged(self, dataset_id: str) -> None:
        """Record that the copy is damaged. End a running stream, because it builds on the copy."""
        async with self.hold(dataset_id):
            record = await finish_in_thread(self.read_record, dataset_id)
            if record.copy.label.generation_id:
                record.copy.is_damaged = True
                await self.store_record(record)
                # They probably share the damaged block. The dataset's node sends them again.
                await self.kept.delete(await self.kept.list_snapshots(dataset_id), is_wanted=True)

    async def report_no_room(self, dataset_id: str) -> None:
        """Deliver CopyStored with `lacks_room`. The disk may be too full to record that."""
        record = await finish_in_thread(self.read_record, dataset_id)
        record.copy.lacks_room = True
        self._deliver(events.CopyStored(record.copy))

    async def delete_snapshots(self, dataset_id: str) -> None:
        """Free the space of the dataset's snapshots. The next copy then sends everything."""
        await finish_in_thread(self._delete_record, dataset_id)
        self._deliver(events.CopyStored(_name_only(dataset_id)))
        await self.pool.make_copies_folder(dataset_id)
        await self.keep_only(dataset_id, ())
        await self.pool.reclaim_space()

    async def store_record(self, record: api.CopyRecord) -> None:
        """Write a record durably, and deliver CopyStored even if the caller is cancelled."""

        async def store() -> None:
            path = self._record_of(record.copy.label.dataset_id)
            await asyncio.to_thread(make_folder, self._records)
            await asyncio.to_thread(write_durably, path, record.SerializeToString())
            self._deliver(events.CopyStored(record.copy))

        await uninterrupted(store())

    def _record_of(self, dataset_id: str) -> Path:
        return self._records / check_name(dataset_id)

    def _delete_record(self, dataset_id: str) -> None:
        if (path := self._record_of(dataset_id)).exists():
            path.unlink()
            fsync_folder(self._records)

    async def list_snapshots(self, dataset_id: str) -> list[str]:
        """Return the recorded copy and those that the node has taken, the newest first."""
        async with self.kept.hold(dataset_id) as kept_ids:
            return await finish_in_thread(self._list_snapshots, dataset_id, kept_ids)

    def _list_snapshots(self, dataset_id: str, kept_ids: Collection[str]) -> list[str]:
        recorded = self.read_record(dataset_id).snapshot
        entries = self.pool.copies_of(dataset_id).iterdir()
        paths = filter(btrfs.is_subvolume, (one for one in entries if one.name not in kept_ids))
        found = {path.name: btrfs.describe_subvolume(path) for path in paths}
        own = {name for name, one in found.items() if one.is_read_only and not one.is_received}
        names = own | (found.keys() & {recorded})
        return sorted(names, key=lambda name: -found[name].created_in)

    async def keep_only(self, dataset_id: str, names: Collection[str]) -> None:
        """Delete everything else in the dataset's folder, except its kept snapshots."""
        async with self.kept.hold(dataset_id) as kept_ids:
            folder = self.pool.copies_of(dataset_id)
            await finish_in_thread(_delete_others, folder, {*names, *kept_ids})

    async def delete_leftovers(self, dataset_id: str) -> None:
        """Delete what a stream has left, and the snapshots from before a complete copy."""
        try:
            record = await finish_in_thread(self.read_record, dataset_id)
            is_copy = bool(record.copy.label.generation_id)
            kept = [record.snapshot] if is_copy else await self.list_snapshots(dataset_id)
            await self.keep_only(dataset_id, kept)
        except OSError as error:
            log.warning("Old copies can't be deleted: %s", describe_failure(error))

    async def delete_all(self, dataset_id: str) -> None:
        async with self.hold(dataset_id):
            await finish_in_thread(self._delete_record, dataset_id)
            if self.pool.exists:
                await self.pool.open()
                async with self.kept.hold(dataset_id) as kept_ids:
                    folder = self.pool.copies_of(dataset_id)
                    if kept_ids:
                        await finish_in_thread(_delete_others, folder, kept_ids)
                    else:
                        await self.pool.delete_subvolume(folder)

    async def take_over(self, label: api.CopyLabel, next_id: str) -> api.StepResult:
        """Make a generation a writable snapshot of the complete copy, or raise StepFailed."""
        async with self.hold(label.dataset_id):
            await self.pool.open()
            record = await finish_in_thread(self.read_record, label.dataset_id)
            stored = record.copy.label
            if not stored.generation_id or stored.generation_id != label.generation_id:
                raise StepFailed("The standby has no complete copy of the current data.")
            if label.lease_id not in ("", stored.lease_id):
                raise StepFailed("The standby's copy is too old for a failover.")
            snapshot = self.pool.copies_of(label.dataset_id) / record.snapshot
            await self._store.adopt_snapshot(next_id, snapshot)
            return api.StepResult(copied_at_ns=record.copy.taken_at_ns)


def _name_only(dataset_id: str) -> api.StandbyCopy:
    return api.StandbyCopy(label=api.CopyLabel(dataset_id=dataset_id))


def _delete_others(folder: Path, names: Collection[str]) -> None:
    kept = {folder / name for name in names}
    # A stream can move its subvolume into a folder of its own.
    for path in set(btrfs.list_nested(folder)) - kept:
        btrfs.delete_subvolume(path)
    for path in set(folder.iterdir()) - kept:
        remove_tree(path)
