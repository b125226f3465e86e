"""Reads and writes the folder that holds a manager's log and snapshots.

All calls block. `raft_disk` runs them in threads, and the simulator runs them directly on a
simulated disk.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from swarm import api
from swarm.host.disk import REAL_DISK, Disk
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.consensus.consensus import storage_from
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.effects import Persist
from swarm.manager.core.store import Store
from swarm.manager.core.store.snapshot import check_logged_levels
from swarm.manager.storage.snapshots import Snapshots, SnapshotWriter
from swarm.manager.storage.wal import SEGMENT_BYTES, Wal
from swarm.security.encryption import Encrypter

# How often to check for free space while the disk is full.
DISK_SPACE_RETRY_S = 1.0


@dataclass(slots=True)
class OpenedFiles:
    """The log and store that were loaded from disk at startup."""

    files: "RaftFiles"
    storage: MemoryStorage
    store: Store


class RaftFiles:
    """A manager's Raft files. The log and the snapshots may be used from separate threads."""

    def __init__(self, log: Wal, snapshots: Snapshots) -> None:
        self.log = log
        self.snapshots = snapshots

    @staticmethod
    def open(
        folder: Path,
        encrypter: Encrypter,
        *,
        disk: Disk = REAL_DISK,
        segment_bytes: int = SEGMENT_BYTES,
        check_mutation: bool = False,
    ) -> OpenedFiles:
        """Load the log and the newest snapshot.

        Raise CorruptFileError if they are damaged, and UnknownOperation if this version can't read
        them. The log and the snapshots are then unchanged.
        """
        snapshots = Snapshots(folder / "snapshots", encrypter, disk=disk)
        newest = snapshots.find_newest()
        store, snapshot = Store(check_mutation), None
        if newest is not None:
            snapshot = api.Snapshot(
                index=newest.index, term=newest.term, conf_state=newest.conf_state
            )
            with snapshots.open_reader(newest.index) as reader:
                pieces = (api.SnapshotPiece.FromString(chunk) for chunk in reader)
                store = Store.restore(pieces, check_mutation)
        log, hard_state, entries = Wal.open(
            folder / "wal",
            encrypter,
            snapshot_index=newest.index if newest else 0,
            snapshot_term=newest.term if newest else 0,
            segment_bytes=segment_bytes,
            disk=disk,
            check_entries=check_logged_levels,
        )
        snapshots.set_aside()
        storage = storage_from(snapshot, hard_state, entries)
        return OpenedFiles(RaftFiles(log, snapshots), storage, store)

    @staticmethod
    def create(
        folder: Path,
        encrypter: Encrypter,
        beginning: NewCluster,
        *,
        disk: Disk = REAL_DISK,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> None:
        """Write the initial snapshot and log of a new cluster."""
        _save_first_snapshot(Snapshots(folder / "snapshots", encrypter, disk=disk), beginning)
        log, _, _ = Wal.open(
            folder / "wal",
            encrypter,
            snapshot_index=beginning.index,
            snapshot_term=beginning.term,
            segment_bytes=segment_bytes,
            disk=disk,
        )
        log.append(api.HardState(term=beginning.term, commit=beginning.index), [])
        log.sync()
        log.close()

    def write(self, work: Sequence[Persist | int]) -> int:
        """Perform the queued log writes with one fsync.

        Return the sequence number of the last write. An integer in `work` compacts the log up to
        that index. Raise NoSpaceError or FatalDiskError on failure.
        """
        number, must_sync = 0, False
        for item in work:
            if isinstance(item, int):
                self.log.compact(min(item, self._earlier_snapshot_index()))
                continue
            if item.snapshot is not None:
                self.log.restart(item.snapshot.index, item.snapshot.term)
            self.log.append(item.hard_state, item.entries)
            number, must_sync = item.number, must_sync or item.must_sync
        if must_sync:
            self.log.sync()
        return number

    def recreate_log(self, beginning: NewCluster) -> None:
        """Atomically replace the log with the initial snapshot of a new cluster.

        The snapshot has a higher index than any log entry, so the next `open` discards the old
        entries.
        """
        _save_first_snapshot(self.snapshots, beginning)

    def save_snapshot(
        self,
        index: int,
        term: int,
        conf_state: api.ConfState,
        pieces: Iterable[bytes],
        older: int = 0,
    ) -> None:
        """Write a snapshot and delete old ones.

        `older` is the number of previous snapshots to keep. At least one is always kept.
        """
        self.snapshots.save(index, term, conf_state, pieces)
        self.snapshots.prune(1 + max(older, 1))

    def read_snapshot(self, index: int) -> Iterator[bytes]:
        with self.snapshots.open_reader(index) as reader:
            yield from reader

    def begin_snapshot(self, snapshot: api.Snapshot) -> SnapshotWriter:
        return self.snapshots.open_writer(snapshot.index, snapshot.term, snapshot.conf_state)

    def _earlier_snapshot_index(self) -> int:
        """Return the index of the second newest snapshot.

        The log must not be compacted past this index, because we fall back to that snapshot if the
        newest one is damaged.
        """
        kept = self.snapshots.list()
        return kept[:2][-1].index if kept else 0


def _save_first_snapshot(snapshots: Snapshots, beginning: NewCluster) -> None:
    pieces = beginning.image.serialised()
    snapshots.save(beginning.index, beginning.term, beginning.conf_state, pieces)


@dataclass(slots=True)
class WriteBatcher:
    """Buffers log writes that don't need an fsync, and flushes them with the next one that does."""

    _held: list[Persist] = field(default_factory=list[Persist])

    def add(self, effect: Persist) -> list[Persist]:
        """Add a write, and return the writes that should go to disk now."""
        self._held.append(effect)
        return self.pop_all() if effect.must_sync or effect.snapshot is not None else []

    def pop_all(self) -> list[Persist]:
        held, self._held = self._held, []
        return held
