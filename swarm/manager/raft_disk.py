"""The threads that write Raft's log and snapshots.

One thread appends and syncs the log: all that waits shares one fsync. Another one writes
snapshots, so that a long one holds up neither the log nor the loop. What is done is handed back
on the loop; what can't be done ends the process, because a failed fsync says nothing about
what is on the disk (PostgreSQL's fsyncgate).
"""

import asyncio
import logging
import queue
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from swarm import api
from swarm.daemon.priority import prefer_this_process
from swarm.manager.core.effects import Persist, SaveSnapshot
from swarm.manager.core.raft import MemoryStorage
from swarm.manager.core.recovery import NewCluster
from swarm.manager.core.store import Store
from swarm.manager.garbage import gc_paused
from swarm.manager.raft_files import DISK_SPACE_RETRY_S, RaftFiles, WriteBatcher
from swarm.manager.snapshots import SnapshotWriter
from swarm.manager.wal import Wal
from swarm.security.encryption import open_encrypter
from swarm.security.key_lock import KeyLock

_T = TypeVar("_T")

# After each piece of a snapshot, which takes half a millisecond: see `save_snapshot`.
_PAUSE_S = 0.003

log = logging.getLogger(__name__)


@dataclass(slots=True)
class Opened:
    """What a start finds on disk."""

    disk: "RaftDisk"
    storage: MemoryStorage
    store: Store


class DiskClosed(Exception):  # noqa: N818 - an outcome, not a fault
    """This manager ends, and takes nothing more."""


class RaftDisk:
    """`on_persisted(number)`, `on_room(enough)` are called on the loop; `on_fatal(reason)` from
    any thread, and must not return."""

    def __init__(self, files: RaftFiles) -> None:
        self._files = files
        self._queue: queue.SimpleQueue[Persist | int | None] = queue.SimpleQueue()
        self._held = WriteBatcher()
        self._thread: threading.Thread | None = None
        self._snapshot_thread = ThreadPoolExecutor(1, thread_name_prefix="snapshots")
        self._had_room = True
        self._is_closed = False

    @staticmethod
    def open(folder: Path, lock: KeyLock | None = None) -> Opened:
        """Read log and newest snapshot. CorruptFileError, NoSpaceError, FatalDiskError."""
        with gc_paused():
            return RaftDisk._open(folder, lock)

    @staticmethod
    def _open(folder: Path, lock: KeyLock | None) -> Opened:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        opened = RaftFiles.open(folder, open_encrypter(folder, lock))
        return Opened(RaftDisk(opened.files), opened.storage, opened.store)

    @staticmethod
    def create(folder: Path, beginning: NewCluster, lock: KeyLock | None = None) -> None:
        """The first manager's beginning: a snapshot with the group and its store."""
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        RaftFiles.create(folder, open_encrypter(folder, lock), beginning)

    def recreate_log(self, beginning: NewCluster) -> None:
        """The beginning of another group on this disk: a snapshot above all that the log holds,
        as if a leader had sent it. From its rename on it is what the next `open` finds, and the
        log is void."""
        self._files.recreate_log(beginning)

    @staticmethod
    def create_empty(folder: Path, lock: KeyLock | None = None) -> None:
        """An empty log for a manager that joins, in place of whatever is there. Where the folder
        is empty later on, the log was lost."""
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700, parents=True)
        wal, _, _ = Wal.open(folder / "wal", open_encrypter(folder, lock))
        wal.close()

    def start(
        self,
        on_persisted: Callable[[int], None],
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
        """Serialised piece by piece, with a pause after each: a thread that computes keeps the
        interpreter from the loop for milliseconds at a time."""

        def paced_pieces() -> Iterator[bytes]:
            for piece in effect.image.serialised():
                yield piece
                time.sleep(_PAUSE_S)

        await self.on_snapshot_thread(
            self._files.save_snapshot,
            effect.index,
            effect.term,
            effect.conf_state,
            paced_pieces(),
            effect.older,
        )

    def read_snapshot(self, index: int) -> Iterator[bytes]:
        return self._files.read_snapshot(index)

    def begin_snapshot(self, snapshot: api.Snapshot) -> SnapshotWriter:
        return self._files.begin_snapshot(snapshot)

    def discard_snapshot(self, writer: SnapshotWriter) -> None:
        """After what its thread still writes of it, which goes on when a call is given up: the
        file's descriptor may be the log's as soon as it is closed."""
        if self._is_closed:
            writer.discard()
        else:
            self._snapshot_thread.submit(writer.discard)

    async def on_snapshot_thread(self, function: Callable[..., _T], *args: object) -> _T:
        """DiskClosed, and whatever the function raises."""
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
        self._files.log.close()

    def _write_loop(
        self,
        loop: asyncio.AbstractEventLoop,
        on_persisted: Callable[[int], None],
        on_room: Callable[[bool], None],
        on_fatal: Callable[[str], None],
    ) -> None:
        prefer_this_process()
        try:
            while (work := self._drain_queue()) is not None:
                number = self._files.write(work)
                if number:
                    loop.call_soon_threadsafe(on_persisted, number)
                enough = self._files.log.reserve_segment()
                if enough != self._had_room:
                    self._had_room = enough
                    loop.call_soon_threadsafe(on_room, enough)
        except Exception as error:
            on_fatal(f"cannot write the cluster's log: {error}")

    def _drain_queue(self) -> list[Persist | int] | None:
        """Everything that waits; None at the end. Nothing at all when it is time to look whether
        there is room again."""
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
