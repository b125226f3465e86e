"""Receives a copy as a standby. The stream is hostile (SECURITY.md)."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from swarm import api
from swarm.host.trees import tree_bytes
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images.room import says_disk_is_full
from swarm.model.calls.rejections import ErrorKind
from swarm.model.snapshots import SNAPSHOT_ID, SNAPSHOTS_PER_DATASET_MAX
from swarm.worker.volumes import stalls
from swarm.worker.volumes.inventory import AgentView
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool.checksums import has_checksummed_files
from swarm.worker.volumes.pool.pool_file import room_bytes
from swarm.worker.volumes.sandbox import DiskFull, Sandbox, disk_full, printable
from swarm.worker.volumes.standby.copies import RECEIVE_FAILURES_MAX, SNAPSHOTS, CopyStore
from swarm.worker.volumes.store import list_volumes

_PINS = "/.swarm/pins"
# btrfs counts unsynced data as free space, and the snapshots of other datasets wait for that data.
_UNSYNCED_BYTES_MAX = 128 << 20
# Several streams may be using the same free space.
_ROOM_PARTS = 4
_ROOM_BYTES_MIN = 4 << 20
# After this many copies in a row without room, the standby reports that. The first may only have
# met the blocks of a deleted snapshot.
_FULL_COPIES_MAX = 2
_OVERHEAD = 1.1  # A copy needs more room than its files, because it also has metadata.
_ATTRIBUTE_ERROR = b"ERROR: lsetxattr "
_INCOMPLETE = "The copy's stream is incomplete or out of order."


class CopyStream(Protocol):
    async def read_message(self) -> api.PipeRequest | None: ...

    async def write(self, response: api.PipeResponse) -> None: ...


class CopyReceiver:
    def __init__(self, copies: CopyStore, agent: AgentView) -> None:
        self._copies = copies
        self._pool = copies.pool
        self._agent = agent
        self._failures_by_dataset_id = Counter[str]()
        self._full_copies_by_dataset_id = Counter[str]()
        # Maps a dataset's id to its snapshots, if their checksums need no further look.
        self._clean_by_dataset_id: dict[str, set[str]] = {}

    async def receive_copy(self, node_id: str, label: api.CopyLabel, stream: CopyStream) -> None:
        """Return once the copy is durable. A newer stream of the dataset cancels this call."""
        dataset_id = label.dataset_id
        async with self._copies.hold(dataset_id, is_stream=True):
            self._check_caller(node_id, label)
            folder = await self._pool.make_copies_folder(dataset_id)
            try:
                await self._copies.delete_leftovers(dataset_id)
                record = await self._receive_snapshot(label, folder, stream)
                self._check_caller(node_id, label)
                if isinstance(record, api.VolumeBackup):
                    async with self._copies.kept.hold(dataset_id):
                        await self._copies.kept.add_record(record)
                    return
                await self._copies.store_record(record)
                del self._failures_by_dataset_id[dataset_id]
                del self._full_copies_by_dataset_id[dataset_id]
            except DiskFull:
                self._full_copies_by_dataset_id[dataset_id] += 1
                if self._lacks_room(dataset_id):
                    await self._copies.report_no_room(dataset_id)
                await self._copies.delete_leftovers(dataset_id)
                await self._pool.reclaim_space()
                raise
            finally:
                await uninterrupted(self._copies.delete_leftovers(dataset_id))

    def _lacks_room(self, dataset_id: str) -> bool:
        return self._full_copies_by_dataset_id[dataset_id] >= _FULL_COPIES_MAX

    def _check_caller(self, node_id: str, label: api.CopyLabel) -> None:
        if not self._agent.accepts_copy(node_id, label):
            raise StepFailed("It no longer accepts copies of this data from this node.")

    async def _receive_snapshot(
        self, label: api.CopyLabel, folder: Path, stream: CopyStream
    ) -> api.CopyRecord | api.VolumeBackup:
        """Return the record of the new copy, or of a snapshot to keep."""
        kept = await self._copies.list_snapshots(folder.name)
        is_damaged = (await finish_in_thread(self._copies.read_record, folder.name)).copy.is_damaged
        has_failed = self._failures_by_dataset_id[folder.name] >= RECEIVE_FAILURES_MAX
        starts_over = is_damaged or has_failed or await self._must_shed_checksums(folder, kept)
        snapshots = await self._copies.kept.list_snapshots(folder.name)
        pinned = [*kept, *(one.id for one in snapshots)]
        # A new copy that started from a snapshot could inherit its damage or its checksums.
        offered = [] if starts_over else pinned
        for name in offered:
            with suppress(FileNotFoundError):  # A snapshot may just have given way.
                await finish_in_thread(btrfs.allow_cloning, folder / name)
        # The caller takes its snapshot only after the offer, so the copy is at least this recent.
        copy = api.StandbyCopy(label=label, taken_at_ns=time.time_ns())
        copy.DiscardUnknownFields()
        offer = api.CopyOffer(snapshots=offered, wants_size=self._lacks_room(folder.name))
        has_room = len(snapshots) <= SNAPSHOTS_PER_DATASET_MAX and not offer.wants_size
        offer.wants_kept = bool(offered) and has_room and self._agent.wants_snapshots(folder.name)
        offer.unwanted_ids.extend(self._copies.kept.list_deleted(folder.name))
        await stream.write(api.PipeResponse(copy_offer=offer))
        header = (await _read_in_time(stream)).copy_header
        name, is_kept = header.snapshot, header.HasField("kept")
        if is_kept or name not in kept or starts_over:
            if (
                not SNAPSHOT_ID.fullmatch(name)
                or name in pinned
                or (is_kept and not offer.wants_kept)
            ):
                raise StepFailed(_INCOMPLETE)
            if offer.wants_size and header.HasField("size_bytes"):
                await self._receive_in_little_room(folder, kept, stream, header.size_bytes)
            else:
                await self._run_receive(folder, stream, is_kept=is_kept)
            await finish_in_thread(_check_received, folder / name)
            # Without this, a power cut can leave wrong files in a snapshot that looks complete.
            await self._pool.sync()
        if is_kept:
            volumes = await finish_in_thread(list_volumes, folder / name)
            return _describe_kept(header, folder.name, volumes)
        if not offered or self._clean_by_dataset_id.get(folder.name) == set(kept):
            self._clean_by_dataset_id[folder.name] = {name}
        copy.volumes.extend(await finish_in_thread(list_volumes, folder / name))
        dataset = self._agent.find_copied_dataset(label.dataset_id)
        return api.CopyRecord(copy=copy, snapshot=name, dataset=dataset)

    async def _must_shed_checksums(self, folder: Path, kept: list[str]) -> bool:
        """Return True if only a whole new copy is safe from wrong checksums, and there is room.

        A stream of changes leaves the older files as they are, and tasks get them in a failover.
        """
        if not self._pool.avoids_checksums or self._clean_by_dataset_id.get(folder.name) == {*kept}:
            return False
        for path in (folder / name for name in kept):
            if await asyncio.to_thread(has_checksummed_files, path):
                size_bytes = await asyncio.to_thread(tree_bytes, path)
                if size_bytes * _OVERHEAD < await asyncio.to_thread(room_bytes, folder):
                    return True
        self._clean_by_dataset_id[folder.name] = {*kept}
        return False

    async def _receive_in_little_room(
        self, folder: Path, kept: list[str], stream: CopyStream, size_bytes: int
    ) -> None:
        """Refuse data that can't fit. Delete the old copy if the data fits only in its place."""
        old_bytes = await asyncio.to_thread(tree_bytes, folder / kept[0]) if kept else 0
        if size_bytes > (room := old_bytes + await asyncio.to_thread(room_bytes, folder)):
            raise disk_full(folder)
        try:
            await self._run_receive(folder, stream)
        except DiskFull:
            if kept and size_bytes * _OVERHEAD <= room:
                await self._copies.delete_snapshots(folder.name)
            raise

    async def _run_receive(
        self, folder: Path, stream: CopyStream, *, is_kept: bool = False
    ) -> None:
        copies = await self._copies.list_snapshots(folder.name)
        snapshots = await self._copies.kept.list_snapshots(folder.name)
        allowed_bytes, is_complete = await self._find_allowance(folder), False

        async def read_chunks() -> AsyncIterator[bytes]:
            nonlocal allowed_bytes, is_complete
            while not (is_complete := (message := await _read_in_time(stream)).is_copy_complete):
                allowed_bytes -= len(message.data)
                if allowed_bytes < 0:
                    await self._pool.sync()
                    allowed_bytes = await self._find_allowance(folder)
                yield message.data

        # A stream can't write to a read-only snapshot, but could rename it. The kernel refuses that
        # for a mount point. The mounts are elsewhere, because Linux 5.15 can't clone across them.
        names = (*copies, *(one.id for one in snapshots))
        pins = {_PINS: folder} | {f"{_PINS}/{name}": folder / name for name in names}
        sandbox = Sandbox(
            read_only=pins,
            writable={SNAPSHOTS: folder},
            fills=[folder],
            is_urgent=bool(copies),
            admin_ioctls=btrfs.RECEIVE_IOCTLS,
        )
        command = ["btrfs", "-q", "receive", "-e", "-m", SNAPSHOTS, SNAPSHOTS]
        exit_code, errors = await sandbox.run(
            command, stdin=read_chunks(), on_error=_reject_large_attribute
        )
        if exit_code and says_disk_is_full(errors[-1]):
            raise disk_full(folder)
        if exit_code:
            # A snapshot's failure says nothing about the copy, and mustn't cause a whole new one.
            self._failures_by_dataset_id[folder.name] += not is_kept
            raise StepFailed(
                f"btrfs can't receive the copy: {errors[-1]}", kind=ErrorKind.RECEIVE_FAILED
            )
        if not is_complete and not (await _read_in_time(stream)).is_copy_complete:
            raise StepFailed(_INCOMPLETE)

    async def _find_allowance(self, folder: Path) -> int:
        """Return the bytes that a stream may write before the next sync, or raise DiskFull."""
        if await asyncio.to_thread(_measure_room, folder) < _ROOM_PARTS * _UNSYNCED_BYTES_MAX:
            await self._pool.adjust_size()
        if (room := await asyncio.to_thread(_measure_room, folder)) < _ROOM_BYTES_MIN:
            raise disk_full(folder)
        return min(room // _ROOM_PARTS, _UNSYNCED_BYTES_MAX)


def _reject_large_attribute(line: bytes) -> None:
    """Raise StepFailed if `btrfs receive` says that an extended attribute doesn't fit.

    The kernel reports that as a full disk, for which the standby could give up its last copy.
    """
    if not line.startswith(_ATTRIBUTE_ERROR):
        return
    # The line has the attribute's value. If that has several lines, the reason comes later.
    _, has_reason, reason = line.rpartition(b" failed: ")
    if not has_reason or says_disk_is_full(printable(reason)):
        name = printable(line.removeprefix(_ATTRIBUTE_ERROR).partition(b"=")[0])
        raise StepFailed(
            f"Its pool can't store an extended attribute ({name}). "
            "Remove the attribute if it has more than 3,900 bytes."
        )


def _describe_kept(header: api.CopyHeader, dataset_id: str, volumes: list[str]) -> api.VolumeBackup:
    told = header.kept
    record = api.VolumeBackup(id=header.snapshot, dataset_id=dataset_id, volumes=volumes)
    record.taken_at_ns, record.release = told.taken_at_ns, told.release
    record.before_release = told.before_release
    return record


def _measure_room(folder: Path) -> int:
    """Return the bytes that fit into the pool before it grows, and that leave its reserve."""
    return min(shutil.disk_usage(folder).free, room_bytes(folder))


async def _read_in_time(stream: CopyStream) -> api.PipeRequest:
    try:
        async with asyncio.timeout(stalls.STALL_S):
            message = await stream.read_message()
    except TimeoutError:
        raise stalls.stalled("The copy's sender") from None
    if message is None:
        raise StepFailed(_INCOMPLETE)
    return message


def _check_received(snapshot: Path) -> None:
    found = btrfs.describe_subvolume(snapshot) if btrfs.is_subvolume(snapshot) else None
    if not (found and found.is_read_only and found.is_received) or btrfs.list_nested(snapshot):
        raise StepFailed("The stream has not made the snapshot that it has announced.")
