"""The threads that write Raft's log and snapshots.

One thread appends to the log, with a single fsync for all queued writes. Another writes snapshots,
so that they delay neither the log nor the event loop. A failed write ends the process, because the
disk's contents are then unknown (PostgreSQL's fsyncgate).
"""

import asyncio
import queue
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from swarm.host.priority import prefer_this_process
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.effects import Persist, SaveSnapshot
from swarm.manager.core.store import Store
from swarm.manager.garbage import gc_paused
from swarm.manager.storage.raft_files import DISK_SPACE_RETRY_S, RaftFiles, WriteBatcher
from swarm.manager.storage.snapshots import SnapshotWriter
from swarm.manager.storage.wal import Wal
from swarm.security.key_lock import KeyLock
from swarm.security.log_key import open_encrypter

_T = TypeVar("_T")

# After each chunk (about 0.5 ms of work), the snapshot thread sleeps this long to release the GIL.
_PAUSE_S = 0.003


@dataclass(slots=True)
class Opened:
    """The log and store that were loaded from disk at startup."""

    disk: "RaftDisk"
    storage: MemoryStorage
    store: Store


class DiskClosed(Exception):  # noqa: N818 - an outcome, not a fault
    """The manager is stopping and accepts no more disk work."""


class RaftDisk:
    """Runs Raft's disk writes in background threads.

    `on_persisted` and `on_room` are called on the event loop. `on_fatal` can be called from any
    thread and must not return. `on_persisted` gets the number of the last write, and the seconds
    that writing and syncing took.
    """

    def __init__(self, files: RaftFiles) -> None:
        self.files = files
        self._queue: queue.SimpleQueue[Persist | int | None] = queue.SimpleQueue()
        self._held = WriteBatcher()
        self._thread: threading.Thread | None = None
        self._snapshot_thread = ThreadPoolExecutor(1, thread_name_prefix="snapshots")
        self._had_room = True
        self._is_closed = False

    @staticmethod
    def open(folder: Path, lock: KeyLock | None = None) -> Opened:
        """Load the log and the newest snapshot. Raise CorruptFileError if they are damaged."""
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with gc_paused():
            opened = RaftFiles.open(folder, open_encrypter(folder, lock))
        return Opened(RaftDisk(opened.files), opened.storage, opened.store)

    @staticmethod
    def create(folder: Path, beginning: NewCluster, lock: KeyLock | None = None) -> None:
        """Write the initial snapshot and log of a new cluster."""
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        RaftFiles.create(folder, open_encrypter(folder, lock), beginning)

    @staticmethod
    def create_empty(folder: Path, lock: KeyLock | None = None) -> None:
        """Create an empty Raft log for a joining manager, replacing any old one.

        After a restart, a missing log then always means that data was lost.
        """
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700, parents=True)
        wal, _, _ = Wal.open(folder / "wal", open_encrypter(folder, lock))
        wal.close()

    def start(
        self,
        on_persisted: Callable[[int, float], None],
        on_room: Callable[[bool], None],
        on_fatal: Callable[[str], None],
    ) -> None:
        loop = asyncio.get_running_loop()
        self._thread = threading.Thread(
            target=self._write_loop, args=(loop, on_persisted, on_room, on_fatal), name="raft-log"
        )
        self._thread.start()

    def persist(self, effect: Persist) -> None:
        self._queue_writes(self._held.add(effect))

    def _queue_writes(self, effects: Sequence[Persist]) -> None:
        for effect in effects:
            self._queue.put(effect)

    def compact(self, index: int) -> None:
        self._queue.put(index)

    async def save_snapshot(self, effect: SaveSnapshot) -> None:
        """Write a snapshot in a thread, pausing regularly so that the event loop gets the GIL."""

        def paced_pieces() -> Iterator[bytes]:
            for piece in effect.image.serialised():
                yield piece
                time.sleep(_PAUSE_S)

        await self.on_snapshot_thread(
            self.files.save_snapshot,
            effect.index,
            effect.term,
            effect.conf_state,
            paced_pieces(),
            effect.older,
        )

    def discard_snapshot(self, writer: SnapshotWriter) -> None:
        """Discard a partial snapshot after its queued writes have finished.

        If the file were closed earlier, the Raft log could reuse its descriptor, and the queued
        writes would corrupt the log.
        """
        if self._is_closed:
            writer.discard()
        else:
            self._snapshot_thread.submit(writer.discard)

    async def on_snapshot_thread(self, function: Callable[..., _T], *args: object) -> _T:
        """Run a function on the snapshot thread. Raise DiskClosed if the manager is stopping."""
        if self._is_closed:
            raise DiskClosed("this manager is stopping")
        return await asyncio.get_running_loop().run_in_executor(
            self._snapshot_thread, function, *args
        )

    async def close(self) -> None:
        self._queue_writes(self._held.pop_all())
        self._queue.put(None)
        if self._thread is not None:
            await asyncio.to_thread(self._thread.join)
        self._is_closed = True
        await asyncio.to_thread(self._snapshot_thread.shutdown)
        self.files.log.close()

    def _write_loop(
        self,
        loop: asyncio.AbstractEventLoop,
        on_persisted: Callable[[int, float], None],
        on_room: Callable[[bool], None],
        on_fatal: Callable[[str], None],
    ) -> None:
        prefer_this_process()
        try:
            while (work := self._pop_all_work()) is not None:
                started = time.monotonic()
                number = self.files.write(work)
                if number:
                    loop.call_soon_threadsafe(on_persisted, number, time.monotonic() - started)
                enough = self.files.log.reserve_segment()
                if enough != self._had_room:
                    self._had_room = enough
                    loop.call_soon_threadsafe(on_room, enough)
        except Exception as error:
            on_fatal(f"cannot write the cluster's log: {error}")

    def _pop_all_work(self) -> list[Persist | int] | None:
        """Wait for work and return all queued items, or None after `close`.

        While the disk is full, return an empty list regularly so that the caller checks for space.
        """
        try:
            item = self._queue.get(timeout=None if self._had_room else DISK_SPACE_RETRY_S)
        except queue.Empty:
            return []
        work: list[Persist | int] = []
        while item is not None:
            work.append(item)
            try:
                item = self._queue.get_nowait()
            except queue.Empty:
                return work
        if work:
            self._queue.put(None)
            return work
        return None
