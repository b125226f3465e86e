"""A manager's disk, which runs the real log and snapshot code on a simulated file system.

As in production, log writes and snapshot writes proceed independently. Each takes effect after a
random delay. A power cut during that delay interrupts the write at a random system call.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from copy import deepcopy
from pathlib import Path

from simulator.world.filesystem import FileSystem, PowerCut
from simulator.world.loop import Loop, Restartable, Signal
from swarm import api
from swarm.host.disk import CorruptFileError, FatalDiskError, NoSpaceError
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.effects import Persist
from swarm.manager.core.store import Restoration, Store
from swarm.manager.storage.raft_files import DISK_SPACE_RETRY_S, RaftFiles, WriteBatcher
from swarm.manager.storage.wal_records import Scan, scan
from swarm.security.encryption import Encrypter

_SEGMENT_BYTES = 16 << 10
_FOLDER = Path("/raft")
# Roughly how many system calls a log write makes. A power cut can interrupt any of them.
_CALLS_OF_A_WRITE = 4
_CALLS_OF_A_SNAPSHOT = 8


class Disk(Restartable):
    """The simulated disk of one manager.

    No sync completes while `hung` is set, and `slow` multiplies the duration of a sync. The manager
    sets the `on_...` callbacks to receive results.
    """

    def __init__(self, loop: Loop, rng: random.Random) -> None:
        super().__init__(loop)
        self.hung = False
        self.slow = 1.0
        self.system = FileSystem(rng)
        self._port = self.system.as_disk()
        self._encrypter = Encrypter(rng.randbytes(32), random_bytes=rng.randbytes)
        self._rng = rng
        self._files: RaftFiles | None = None
        self._held = WriteBatcher()
        # Pending Raft log writes. `_syncing` counts how many of them the current sync covers.
        self._waiting: list[Persist | int] = []
        self._syncing = 0
        self._saving: Callable[[], None] | None = None
        self._appended: Signal | None = None
        self._had_room = True
        self.on_persisted: Callable[[int], None] = lambda _: None
        self.on_room: Callable[[bool], None] = lambda _: None
        self.on_fatal: Callable[[str], None] = lambda _: None

    def format(self, beginning: NewCluster) -> None:
        RaftFiles.create(
            _FOLDER, self._encrypter, beginning, disk=self._port, segment_bytes=_SEGMENT_BYTES
        )
        self.system.process_ended()

    def open(self, check_mutation: bool) -> tuple[MemoryStorage, Store, api.HardState]:
        """Load the log and the latest snapshot, as a manager does at startup.

        Raises CorruptFileError, NoSpaceError or FatalDiskError.
        """
        opened = RaftFiles.open(
            _FOLDER,
            self._encrypter,
            disk=self._port,
            segment_bytes=_SEGMENT_BYTES,
            check_mutation=check_mutation,
        )
        self._files, self._had_room = opened.files, True
        return opened.storage, opened.store, deepcopy(opened.storage.initial_state()[0])

    @property
    def _open_files(self) -> RaftFiles:
        assert self._files is not None, "the log is not open"
        return self._files

    @property
    def is_syncing(self) -> bool:
        """Whether a sync has started and not yet completed."""
        return bool(self._syncing)

    def create_log(self) -> None:
        """Create an empty log for a manager that is joining the Raft group."""
        self.open(check_mutation=False)
        self.close_files()

    @property
    def durable_index(self) -> int:
        """The index of the last log entry that has been synced."""
        return self._open_files.log.synced_index

    @property
    def has_log(self) -> bool:
        """Whether the disk contains at least one log segment."""
        names = self.system.durable_files(_FOLDER / "wal")
        return any(name.endswith(".wal") for name in names)

    def crash(self) -> None:
        """Interrupt the writes in progress, usually with a power cut that loses unsynced data."""
        self.epoch += 1
        rng, files = self._rng, self._files
        if files is not None:
            if self._saving is not None and rng.random() < 0.5:
                self._cut_power_during(self._saving, rng.randint(0, _CALLS_OF_A_SNAPSHOT))
            waiting = self._waiting
            if waiting and files is self._files:
                self._cut_power_during(
                    lambda: files.write(waiting), rng.randint(0, _CALLS_OF_A_WRITE)
                )
        if rng.random() < 0.8:
            self.system.power_is_back()
        else:
            self.system.process_ended()
        self._reset_state()

    def _cut_power_during(self, work: Callable[[], object], calls: int) -> None:
        self.system.cut_power_after(calls)
        try:
            work()
        except (PowerCut, FatalDiskError, NoSpaceError):
            pass

    def last_entry(self) -> tuple[int, int]:
        """Return the term and index of the last entry, or zeros if the log is empty or corrupt."""
        try:
            storage, _, _ = self.open(check_mutation=False)
        except CorruptFileError:
            return 0, 0
        finally:
            self.close_files()
        last = storage.last_index()
        return storage.term(last), last

    def restart_log(self, beginning: NewCluster) -> None:
        """Replace the Raft log with a fresh one, as `init --force-new-cluster` does."""
        self._open_files.recreate_log(beginning)
        self.close_files()

    def close_files(self) -> None:
        self.system.process_ended()
        self._reset_state()

    def wipe(self) -> None:
        self.epoch += 1
        self.system.erase()
        self._reset_state()

    def _reset_state(self) -> None:
        self._files = None
        self._held.pop_all()
        self._waiting.clear()
        self._syncing = 0
        self._saving = None

    def persist(self, record: Persist) -> None:
        work = self._held.add(record)
        if not work:
            return
        self._waiting += work
        if self._appended is not None:
            self._appended.set()
            self._appended = None
        self._begin_sync()

    def compact(self, index: int) -> None:
        self._waiting.append(index)
        self._begin_sync()

    def next_append(self) -> Signal:
        """Return a signal that is set when the next log write is queued."""
        if self._appended is None:
            self._appended = Signal(self._loop)
        return self._appended

    def clear_faults(self) -> None:
        """Stop injecting I/O errors and full-disk errors."""
        self.system.full = self.system.sync_fails = self.system.write_fails = False

    def resume_syncs(self) -> None:
        """Let a hung disk complete its syncs again."""
        self.hung = False
        if self._syncing:
            self.call_later(self._sync_s(), self._end_sync)

    def _begin_sync(self) -> None:
        """Start one sync for all queued writes, unless a sync is already in progress."""
        if self._syncing:
            return
        self._syncing = len(self._waiting)
        if not self.hung:
            self.call_later(self._sync_s(), self._end_sync)

    def _end_sync(self) -> None:
        if self.hung or not self._syncing:
            return
        epoch = self.epoch
        done, self._waiting = self._waiting[: self._syncing], self._waiting[self._syncing :]
        self._syncing = 0
        try:
            number = self._open_files.write(done)
            self._check_space()
        except (FatalDiskError, NoSpaceError) as error:
            self.on_fatal(str(error))
            return
        if number:
            self.on_persisted(number)
        if epoch == self.epoch and self._waiting:
            self._begin_sync()

    def _check_space(self) -> None:
        enough = self._open_files.log.reserve_segment()
        if enough != self._had_room:
            self._had_room = enough
            self.on_room(enough)
            if not enough:
                self.call_later(DISK_SPACE_RETRY_S, self._recheck_space)

    def _recheck_space(self) -> None:
        if self._had_room:
            return
        try:
            if not self._syncing:
                self._check_space()
        except FatalDiskError as error:
            self.on_fatal(str(error))
            return
        if not self._had_room:
            self.call_later(DISK_SPACE_RETRY_S, self._recheck_space)

    def _sync_s(self) -> float:
        return self.slow * self._rng.uniform(0.0005, 0.004)

    def read_snapshot(self, index: int) -> list[bytes] | None:
        """Return the chunks of the snapshot at `index`, or None if it has been deleted."""
        try:
            return list(self._open_files.read_snapshot(index))
        except FileNotFoundError:
            return None

    def save_snapshot(
        self,
        index: int,
        term: int,
        conf_state: api.ConfState,
        pieces: Sequence[bytes],
        done: Callable[[bool], None],
    ) -> None:
        """Save a snapshot in the background.

        Calls `done(True)` once it is durable, or `done(False)` if the disk is full. If the manager
        crashes first, `done` is never called.
        """
        files = self._open_files
        self._on_snapshot_thread(lambda: files.save_snapshot(index, term, conf_state, pieces), done)

    def receive_snapshot(
        self,
        snapshot: api.Snapshot,
        chunks: Sequence[bytes],
        checksum: int | None,
        done: Callable[[Store], None],
    ) -> None:
        """Save a snapshot from the leader and pass the restored store to `done`."""
        files = self._open_files
        received: list[Store] = []

        def receive() -> None:
            restoration = Restoration()
            with files.begin_snapshot(snapshot) as writer:
                for chunk in chunks:
                    writer.write(chunk)
                    restoration.add(api.SnapshotPiece.FromString(chunk))
                writer.commit(checksum)
            received.append(restoration.finish())

        self._on_snapshot_thread(receive, lambda saved: done(received[0]) if saved else None)

    def _on_snapshot_thread(self, work: Callable[[], None], done: Callable[[bool], None]) -> None:
        self._saving = work

        def end() -> None:
            if self.hung:
                self.call_later(0.5, end)
                return
            if self._saving is work:
                self._saving = None
            try:
                work()
            except NoSpaceError:
                done(False)
            except FatalDiskError as error:
                self.on_fatal(str(error))
            else:
                done(True)

        self.call_later(self.slow * self._rng.uniform(0.002, 0.05), end)

    def damage_log(self) -> bool:
        """Flip one bit in the newest log segment, before its last record.

        Return False if the segment has fewer than two records.
        """
        names = [n for n in self.system.durable_files(_FOLDER / "wal") if n.endswith(".wal")]
        if not names:
            return False
        path = _FOLDER / "wal" / names[-1]
        content = bytes(self.system.durable_files(path.parent)[path.name])
        found = Scan()
        starts = [r.offset for r in scan(path, content, found, last=True, recovery_hint="")]
        if len(starts) < 2:
            return False
        self.system.flip_bit(path, self._rng.randrange(starts[-1]))
        return True
