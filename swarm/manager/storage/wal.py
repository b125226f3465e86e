"""The write-ahead log that stores Raft's entries and hard state.

Each sync writes one record with one fdatasync. At most one record is therefore unacknowledged,
which makes a torn write recognisable (see `wal_records`). The next segment is always preallocated,
so a full disk is noticed before an append fails.

As in etcd, an entry at an existing index replaces that entry and all later ones. All calls block
and must come from one thread.
"""

import logging
import os
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.host.disk import (
    REAL_DISK,
    Disk,
    FatalDiskError,
    NoSpaceError,
    fatal_error,
    fsync_folder,
    make_folder,
    write_all,
)
from swarm.manager.storage.wal_records import RecordType, encode_record, encoded_size
from swarm.manager.storage.wal_replay import Replay, SegmentHeader, pack_batch, seal_context
from swarm.manager.storage.wal_segments import (
    NextSegment,
    Segment,
    list_segments,
    name_of,
    position_for,
)
from swarm.model.messages import copy_with
from swarm.security.encryption import Encrypter

SEGMENT_BYTES = 64 << 20
# Limit the records per log segment to keep startup fast. Startup reads whole segments, including
# records that a snapshot has made obsolete.
SEGMENT_RECORDS = 8_192
# A batch above this size is split into several records, each synced before the next.
_BATCH_BYTES = 4 << 20
_LENGTH = struct.Struct("<I")

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _OpenSegment:
    fd: int
    path: Path
    sequence: int
    offset: int
    capacity: int
    # The sequence number of the first record in this segment.
    first_number: int


class Wal:
    """The write-ahead log.

    Create one with `Wal.open`. After a disk failure, every write raises FatalDiskError and the
    process must exit.

    `has_room` is False if the next segment couldn't be allocated. The manager should then transfer
    leadership, and keep the rest of the current segment for removals.
    """

    @staticmethod
    def open(
        folder: Path,
        encrypter: Encrypter,
        *,
        snapshot_index: int = 0,
        snapshot_term: int = 0,
        segment_bytes: int = SEGMENT_BYTES,
        segment_records: int = SEGMENT_RECORDS,
        disk: Disk = REAL_DISK,
        check_entries: Callable[[list[api.Entry]], None] = lambda _: None,
    ) -> tuple["Wal", api.HardState, list[api.Entry]]:
        """Open or create a log.

        Return it with the hard state and the entries after the snapshot at `snapshot_index` (0 for
        none). Entries that conflict with the snapshot are dropped. A segment is full after
        `segment_bytes` or `segment_records`. `check_entries` can refuse the log by raising, before
        anything is written.

        Raise CorruptFileError if the log is damaged or doesn't reach back to the snapshot,
        SecurityError for a wrong key, and NoSpaceError if the first segment doesn't fit.
        """
        make_folder(folder, disk)
        segments = list_segments(folder, disk)
        if not segments:
            wal = Wal(folder, encrypter, segment_bytes, segment_records, disk)
            wal._start_segment(SegmentHeader(1, snapshot_index + 1, snapshot_term))
            return wal, api.HardState(commit=snapshot_index), []
        replay = Replay(folder, encrypter, segments, snapshot_index, disk)
        entries = replay.entries_after(snapshot_index, snapshot_term)
        check_entries(entries or [])
        wal = Wal(folder, encrypter, segment_bytes, segment_records, disk)
        try:
            wal._resume_segment(segments, replay)
            if entries is None:
                log.info("the log continues after the snapshot at index %d", snapshot_index)
                wal.restart(snapshot_index, snapshot_term)
        except BaseException:
            wal._close_files()
            raise
        hard_state = copy_with(wal._hard_state)
        # Everything in a snapshot is committed, even if the stored commit index is lower.
        hard_state.commit = max(hard_state.commit, snapshot_index)
        return wal, hard_state, entries or []

    def __init__(
        self,
        folder: Path,
        encrypter: Encrypter,
        segment_bytes: int,
        segment_records: int,
        disk: Disk,
    ) -> None:
        self._folder = folder
        self._encrypter = encrypter
        self._disk = disk
        self._segment_records = segment_records
        self._segments: list[Segment] = []
        self._open = _OpenSegment(-1, folder, 0, 0, 0, 0)
        self._next = NextSegment(folder, disk, segment_bytes)
        self._next.discard_file()
        self._number = 0
        self._hard_state = api.HardState()
        self._pending_hard_state: api.HardState | None = None
        self._pending: list[tuple[int, int, bytes]] = []
        # The index and term of the last entry that has been synced to disk.
        self.synced_index = 0
        self._synced_term = 0
        self._failure: FatalDiskError | None = None
        self._said_no_room = False
        self.last_index = 0
        self.has_room = False

    def append(self, hard_state: api.HardState | None, entries: Sequence[api.Entry]) -> None:
        """Buffer data for the next `sync`. Raise ValueError if the entries leave a gap."""
        self._raise_if_failed()
        if entries:
            first, last = entries[0].index, entries[-1].index
            if first > self.last_index + 1 or last - first + 1 != len(entries):
                raise ValueError(
                    f"entries {first} to {last} do not connect to a log that ends at "
                    f"{self.last_index}"
                )
            # Drop buffered entries that the new entries overwrite. Otherwise a crash during the
            # sync could leave the obsolete entries on disk, marked as committed.
            while self._pending and self._pending[-1][0] >= first:
                self._pending.pop()
            self._pending.extend(
                (entry.index, entry.term, entry.SerializeToString()) for entry in entries
            )
            self.last_index = last
        if hard_state is not None:
            self._pending_hard_state = api.HardState()
            self._pending_hard_state.CopyFrom(hard_state)

    def sync(self) -> None:
        """Make all appended data durable.

        Raise NoSpaceError if no segment has room. The data stays buffered, so a later call may
        succeed.
        """
        self._raise_if_failed()
        while self._pending or self._pending_hard_state is not None:
            self._write_batch()
        if not self._next.is_ready:
            self.reserve_segment()

    def restart(self, index: int, term: int) -> None:
        """Durably discard all entries and continue after a snapshot from the leader.

        The snapshot must already be on disk. Raise NoSpaceError if a new segment doesn't fit.
        """
        self._raise_if_failed()
        self._pending.clear()
        if self._pending_hard_state is not None:
            self._hard_state = self._clamp_commit(self._pending_hard_state, index)
            self._pending_hard_state = None
        self._hard_state = self._clamp_commit(self._hard_state, index)
        self._start_segment(SegmentHeader(self._open.sequence + 1, index + 1, term, restart=True))

    def reserve_segment(self) -> bool:
        """Preallocate the next segment if necessary. Return False if the disk is full."""
        self._raise_if_failed()
        if not self._next.is_ready:
            try:
                self._next.allocate_file()
            except NoSpaceError as error:
                if not self._said_no_room:
                    log.warning("%s", error)
            except FatalDiskError as error:
                self._failure = error
                raise
            self.has_room = self._next.is_ready
            self._said_no_room = not self.has_room
        return self.has_room

    def compact(self, index: int) -> int:
        """Delete the log segments with no entries after `index`. Return how many were deleted."""
        self._raise_if_failed()
        unneeded = self._segments[: position_for(self._segments, index) or 0]
        # Delete the oldest segment first, so that a crash can't leave a gap.
        for segment in unneeded:
            self._run_io("removing", segment.path, self._disk.unlink, segment.path)
        if unneeded:
            del self._segments[: len(unneeded)]
            self._run_io("fsync of", self._folder, fsync_folder, self._folder, self._disk)
        return len(unneeded)

    def close(self) -> None:
        """Sync and close the log. The sync is skipped after a disk failure."""
        if self._open.fd < 0:
            return
        try:
            if self._failure is None:
                self.sync()
        finally:
            self._close_files()

    def _close_files(self) -> None:
        self._next.discard_file()
        if self._open.fd >= 0:
            self._disk.close(self._open.fd)
            self._open.fd = -1

    def _write_batch(self) -> None:
        """Write and sync as many pending entries as fit in one record."""
        count, size = 0, 0
        for _, _, blob in self._pending:
            size += len(blob) + _LENGTH.size
            if count and size > _BATCH_BYTES:
                break
            count += 1
        taken = self._pending[:count]
        index, term = self.synced_index, self._synced_term
        if taken:
            index, term, _ = taken[-1]
        hard_state = self._pending_hard_state
        if hard_state is not None:
            # A record's commit index must not exceed the last entry written so far.
            hard_state = self._clamp_commit(hard_state, index)
        self._write_record(pack_batch(hard_state, [blob for _, _, blob in taken]))
        del self._pending[:count]
        self.synced_index, self._synced_term = index, term
        if hard_state is not None:
            self._hard_state = hard_state
        if not self._pending:
            self._pending_hard_state = None

    def _write_record(self, plaintext: bytes) -> None:
        size = encoded_size(len(plaintext) + self._encrypter.overhead)
        if self._open.offset + size > self._open.capacity or self._has_many_records():
            header = SegmentHeader(
                self._open.sequence + 1, self.synced_index + 1, self._synced_term
            )
            self._start_segment(header, size)
        self._append_record(self._open, RecordType.BATCH, plaintext)

    def _has_many_records(self) -> bool:
        """Return True if this segment has hit its record limit and the next one is ready."""
        written = self._number - self._open.first_number + 1
        return written >= self._segment_records and self._next.is_ready

    def _append_record(
        self, segment: _OpenSegment, record_type: RecordType, plaintext: bytes
    ) -> None:
        number = self._number + 1
        context = seal_context(segment.sequence, number, record_type)
        record = encode_record(record_type, number, self._encrypter.seal(plaintext, context))
        self._run_io("writing", segment.path, self._write_and_sync, segment, record)
        segment.offset += len(record)
        self._number = number

    def _write_and_sync(self, segment: _OpenSegment, record: bytes) -> None:
        write_all(segment.fd, record, segment.offset, self._disk)
        self._disk.fdatasync(segment.fd)

    def _start_segment(self, header: SegmentHeader, record_bytes: int = 0) -> None:
        """Switch to a new segment. Its header is synced before the file gets its final name."""
        plaintext = header.pack(self._hard_state)
        header_bytes = encoded_size(len(plaintext) + self._encrypter.overhead)
        try:
            self._next.allocate_file(header_bytes + record_bytes)
        except FatalDiskError as error:
            self._failure = error
            raise
        finally:
            self.has_room = False
        fd, beside = self._next.claim_file()
        path = self._folder / name_of(header.sequence, header.first_index)
        capacity = self._disk.size(fd)
        segment = _OpenSegment(fd, path, header.sequence, 0, capacity, self._number + 1)
        self._append_record(segment, RecordType.SEGMENT, plaintext)
        self._run_io("renaming", path, self._disk.rename, beside, path)
        self._run_io("making durable", path, fsync_folder, self._folder, self._disk)
        self._finish_open()
        self._open = segment
        self._segments.append(Segment(header.sequence, header.first_index, path))
        self.synced_index, self._synced_term = header.first_index - 1, header.previous_term
        if not self._pending:
            self.last_index = self.synced_index
        self.reserve_segment()

    def _finish_open(self) -> None:
        """Close the current segment and free its unused preallocated space."""
        if self._open.fd >= 0:
            self._run_io(
                "cutting", self._open.path, self._disk.cut, self._open.fd, self._open.offset
            )
            self._disk.close(self._open.fd)

    def _resume_segment(self, segments: list[Segment], replay: Replay) -> None:
        last = segments[-1]
        try:
            fd = self._disk.open(last.path, os.O_RDWR | os.O_CLOEXEC, 0)
        except OSError as error:
            raise fatal_error("opening", last.path, error) from error
        self._segments = segments
        capacity = self._disk.size(fd)
        self._open = _OpenSegment(
            fd, last.path, last.sequence, replay.end, capacity, replay.segment_number
        )
        self._number = replay.number
        self._hard_state = replay.hard_state
        self.synced_index, self._synced_term = replay.last_index, replay.last_term
        self.last_index = replay.last_index
        if replay.torn_bytes:
            log.warning("%s: cut off a record that a crash left half written", last.path)
        self._run_io("writing", last.path, self._write_again, replay.newest, replay.torn_bytes)
        self._run_io("fsync of", self._folder, fsync_folder, self._folder, self._disk)
        self.reserve_segment()

    def _write_again(self, records: bytes, torn_bytes: int) -> None:
        """Rewrite and sync the replayed records, and overwrite a torn record with zeros.

        The records may exist only in the page cache if the last process died before its fsync. If
        that fsync failed, the kernel has marked the pages as clean, so they must be written again.
        """
        zeros = bytes(min(torn_bytes, self._open.capacity - self._open.offset))
        write_all(self._open.fd, records + zeros, 0, self._disk)
        self._disk.fdatasync(self._open.fd)

    def _run_io(self, doing: str, path: Path, action: Callable[..., object], *args: object) -> None:
        """Run a disk operation. If it fails, the log refuses all further writes."""
        try:
            action(*args)
        except FatalDiskError as error:
            self._failure = error
            raise
        except OSError as error:
            self._failure = fatal_error(doing, path, error)
            raise self._failure from error

    def _raise_if_failed(self) -> None:
        if self._failure is not None:
            raise self._failure

    @staticmethod
    def _clamp_commit(hard_state: api.HardState, index: int) -> api.HardState:
        return api.HardState(
            term=hard_state.term, vote=hard_state.vote, commit=min(hard_state.commit, index)
        )
