"""The node's btrfs pool, for the datasets with a standby or snapshots (docs/design/data.md).

The pool's folder has these paths:

    live/GENERATION/NAME/_data   a volume's files. Each generation is a subvolume.
    copies/DATASET/              a subvolume with read-only ones, which are copies or kept snapshots
    tmp/                         subvolumes that nothing needs after a restart
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import secrets
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.host.disk import FatalDiskError, NoSpaceError, make_folder, write_durably
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.room import room_bytes
from swarm.model.limits import POOL_FREE_BYTES_DEFAULT
from swarm.worker.runtime.mounts import file_system_type
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool import btrfs, checksums
from swarm.worker.volumes.pool.pool_file import POOL_FOLDER, SIZE_BYTES_MIN, PoolFile, run_in_step
from swarm.worker.volumes.programs import PACKAGE_BY_POOL_PROGRAM, locate_program
from swarm.worker.volumes.seccomp import load_libseccomp

log = logging.getLogger(__name__)

_ERRORS = (StepFailed, OSError, NoSpaceError, FatalDiskError)
_CHECK_S = 10.0
_CLEANER_S = 1.0  # The kernel frees large files in this time. Many small ones take longer.
_CLEANER_S_MAX = 60.0
# The free space is read again before a writer of this speed could use it up.
_POLL_BYTES_PER_S = 4 << 30
_POLL_S_MIN, _POLL_S_MAX = 0.05, 2.0
# The measured free space may be too high by this share. A smaller one costs more commits.
_UNCOUNTED_SHARE_MAX = 1 / 8
_STEP_BYTES = 16 << 20  # The pool grows and shrinks by multiples of this.
# Shrinking moves data, and the pool can't grow meanwhile.
_SHRINK_BYTES_MAX = 1 << 30
_SHRINK_DELAY_S = 15.0  # After a growth, a task has this long to try its write again.
_FAILED_SHRINK_DELAYS = 8  # A failed attempt may have moved much data.
# The pool keeps this share of the node's free space, and less while an image needs the room.
SHARE, _SHARE_WITH_IMAGE = 1 / 2, 1 / 16
# Growing takes a commit, which a busy writer delays. So it gets room for this long, if possible.
_BURST_S, _SHARE_IN_BURST = 5.0, 7 / 8
_IMAGE_S = 120.0  # An image is unpacked soon after it has arrived.
# The kernel frees deleted snapshots in one round, and their empty block groups in the next.
# Until then, a shrink finds no free space or fails.
_GIVE_WAY_TRIES = 4
_ROOM_BYTES_MIN = 2 * SIZE_BYTES_MIN  # A new pool takes at most half of the room.
_FOLDERS = ("live", "copies", "tmp")
_ALL_USERS = ["0", "0", "4294967295"]


class Pool:
    """The pool in the folder `store`. It keeps up to `free_bytes_max` free.

    Methods raise StepFailed or OSError.
    """

    def __init__(self, store: Path, free_bytes_max: int = POOL_FREE_BYTES_DEFAULT) -> None:
        self.file = PoolFile(store)
        self.root = self.file.mount_point
        self.free_bytes_max = free_bytes_max
        self._store = store
        # With this record, a missing file or mount is never replaced by an empty pool. It is
        # written again after each scrub that finds no damage, and has btrfs's count of errors.
        self._record = store / f"{POOL_FOLDER}.made"
        self._prepared = asyncio.Event()
        self._lock = asyncio.Lock()
        self._shrink_at = 0.0
        self._gives_way_until = 0.0
        self._had_unallocated = False
        # The time of the last look at the pool's size, and the bytes that were in use then.
        self._last_use = (-math.inf, 0)
        self._resize_error = ""

    @property
    def exists(self) -> bool:
        """True if the node has made a pool, even if it can't be mounted now."""
        return self._record.exists()

    @property
    def avoids_checksums(self) -> bool:
        """True if new files get no checksums. An admin's own mount keeps its options."""
        return checksums.are_checksums_unsafe() and self.file.is_in_use

    def live_of(self, generation_id: str) -> Path:
        return self.root / "live" / check_name(generation_id)

    def copies_of(self, dataset_id: str) -> Path:
        return self.root / "copies" / check_name(dataset_id)

    def name_temporary(self, name: str = "") -> Path:
        """Return a path for a subvolume, which the next agent deletes if it still exists."""
        return self.root / "tmp" / (name or secrets.token_hex(8))

    async def open(self) -> None:
        """Create and mount the pool, unless that is done."""
        if self._prepared.is_set() and self.file.is_mounted:
            return
        async with self._lock:
            try:
                await finish_in_thread(self._mount)
            except _ERRORS as error:
                reason = describe_failure(error)
                raise StepFailed(f"The node can't mount its btrfs pool. {reason}") from None
            self._prepared.set()
        await self.adjust_size()

    async def wait_until_opened(self) -> None:
        await self._prepared.wait()

    def _mount(self) -> None:
        if not self.file.is_mounted:
            if not self.file.path.exists():
                self._create()
            self.file.mount()
        if file_system_type(self.root.resolve()) != "btrfs":
            raise StepFailed(f"Another file system is mounted at {self.root}.")
        # Once the pool has been opened, a caller may be about to put data into it.
        if not self._prepared.is_set() and self._is_worth_replacing():
            self._replace()
        # The pool may have stayed mounted during an upgrade of swarm.
        if self.avoids_checksums and not self._is_read_only():
            self.file.switch_off_checksums()
        for name in _FOLDERS:
            make_folder(self.root / name)
        if not self.exists:
            write_durably(self._record, b"")
        if not self._prepared.is_set():
            for leftover in (self.root / "tmp").iterdir():
                with suppress(OSError):  # The pool may be read-only.
                    btrfs.delete_subvolume(leftover)

    def _is_worth_replacing(self) -> bool:
        """Return True if the pool has no data, and a new one would be faster."""
        if not (self.file.is_in_use and self.file.is_slower_than_new):
            return False
        kept = (one for one in self.root.iterdir() if one.name != "tmp")
        return all(one.name in _FOLDERS and not any(one.iterdir()) for one in kept)

    def _replace(self) -> None:
        self.file.release()
        try:
            self.file.create()
            log.info("The btrfs pool was empty, and has been replaced with a faster one.")
        except (StepFailed, OSError, NoSpaceError) as error:
            log.warning("The empty btrfs pool can't be replaced: %s", describe_failure(error))
        self.file.mount()

    def _create(self) -> None:
        if self.exists:
            raise StepFailed(
                f"Put {self.file.path} back, or mount your own disk at {self.root} again. If the "
                f"data is lost, delete {self._record} to get an empty pool."
            )
        if not self.free_bytes_max:
            raise StepFailed("Its setting pool-free-bytes is 0.")
        self.file.create()

    async def make_copies_folder(self, dataset_id: str) -> Path:
        await self.open()
        await finish_in_thread(btrfs.create_subvolume, folder := self.copies_of(dataset_id))
        return folder

    async def take_snapshot(self, source: Path, target: Path, *, read_only: bool) -> None:
        """Durably create `target`, which has every write to `source` from before this call."""
        await finish_in_thread(btrfs.take_snapshot, source, target, read_only=read_only)

    async def delete_subvolume(self, path: Path) -> None:
        """Delete a subvolume and those in it. It may be missing."""
        await finish_in_thread(btrfs.delete_subvolume, path)

    async def list_nested(self, subvolume: Path) -> list[Path]:
        """Return the subvolumes that tasks have created in this one. Snapshots omit their files."""
        return await asyncio.to_thread(btrfs.list_nested, subvolume)

    async def sync(self) -> None:
        await asyncio.to_thread(sync_file_system, self.root)

    async def reclaim_space(self) -> None:
        """Free the blocks of deleted subvolumes now. The kernel would take up to a minute."""
        await asyncio.to_thread(btrfs.start_cleaner, self.root)
        await asyncio.sleep(_CLEANER_S)
        await asyncio.to_thread(btrfs.start_cleaner, self.root)  # Only a commit frees the blocks.

    async def reclaim_all_space(self) -> None:
        """Do what `reclaim_space` does, but wait for exactly as long as the kernel needs."""
        await asyncio.to_thread(btrfs.start_cleaner, self.root)
        for _ in range(int(_CLEANER_S_MAX / _POLL_S_MIN)):
            if not await asyncio.to_thread(btrfs.has_dying_subvolumes, self.root):
                break
            await asyncio.sleep(_POLL_S_MIN)
        await asyncio.to_thread(btrfs.start_cleaner, self.root)

    def read_clean_scrub(self) -> tuple[float, int]:
        """Return the Unix time of the last scrub without damage, and the error count after it."""
        count = self._record.read_bytes()
        return self._record.stat().st_mtime, int(count) if count.isdigit() else 0

    def record_clean_scrub(self) -> None:
        write_durably(self._record, b"%d" % btrfs.count_errors(self.root))

    async def check(self) -> str:
        """Mount the pool if the node has one. Return what is wrong with it, or ""."""
        if not self.exists:
            return ""
        try:
            await self.open()
            if self._is_read_only():
                return "The node's btrfs pool is read-only. See why with `dmesg`, and reboot."
        except _ERRORS as error:
            return describe_failure(error)
        return ""

    async def watch(self, report: Callable[[str], None]) -> None:
        """Once the pool exists, keep free space in it, and report the result of each `check`."""
        if not self.exists:
            await self.wait_until_opened()
        check_at, counting = 0.0, asyncio.create_task(self._keep_writes_counted())
        try:
            while True:
                if time.monotonic() >= check_at:
                    check_at = time.monotonic() + _CHECK_S
                    report(await self.check())
                await self.adjust_size()
                await asyncio.sleep(plan_poll_s(self._measure_headroom()))
        finally:
            await cancel_and_wait(counting)

    async def _keep_writes_counted(self) -> None:
        """Keep the measured free space close to the real one.

        btrfs counts writes in batches of hundreds of megabytes. So a writer could fill the pool
        before it grows, or before snapshots give way.
        """
        while True:
            pause_s = _POLL_S_MAX
            with suppress(OSError):  # The pool's own check reports its errors.
                pause_s = plan_poll_s(await finish_in_thread(self._commit_if_due))
            await asyncio.sleep(pause_s)

    def _commit_if_due(self) -> int:
        """Commit if the uncounted writes matter, and return the free bytes from before that."""
        free_bytes = self.file.measure_free_bytes()
        # Subtracting them would be wrong, because the commit also frees the overwritten blocks.
        if btrfs.measure_uncounted(self.root) > max(_STEP_BYTES, free_bytes * _UNCOUNTED_SHARE_MAX):
            btrfs.start_commit(self.root)
        return free_bytes

    def _measure_headroom(self) -> float:
        """Return the bytes that a writer in the pool or outside of it can use before a resize."""
        if not self.file.is_in_use:
            return math.inf
        return min(self.file.measure_free_bytes(), shutil.disk_usage(self._store).free)

    async def give_way(self) -> bool:
        """Leave most of the free space to an image. Return True if the pool has shrunk."""
        if not self.file.is_in_use:
            return False
        old_bytes = self.file.path.stat().st_size
        for _ in range(_GIVE_WAY_TRIES):
            self._gives_way_until, self._shrink_at = time.monotonic() + _IMAGE_S, 0.0
            await self.adjust_size()
            if self.file.path.stat().st_size < old_bytes:  # `watch` may have been faster.
                return True
            with suppress(OSError):  # The pool's own check reports its errors.
                await self.reclaim_space()
        return False

    async def adjust_size(self) -> None:
        """Grow or shrink the pool if that is due."""
        async with self._lock:
            try:
                await finish_in_thread(self._adjust_size)
            except _ERRORS as error:
                if (reason := describe_failure(error)) != self._resize_error:
                    log.warning("The btrfs pool can't be resized: %s", reason)
                self._resize_error = reason
                self._shrink_at = time.monotonic() + _FAILED_SHRINK_DELAYS * _SHRINK_DELAY_S

    def _measure_rate(self, used_bytes: int) -> float:
        """Return the bytes per second by which the pool has filled since the last call."""
        (then, old_bytes), now = self._last_use, time.monotonic()
        self._last_use = (now, used_bytes)
        return (used_bytes - old_bytes) / max(now - then, _POLL_S_MIN)

    def _adjust_size(self) -> None:
        if not self.file.is_in_use or self._is_read_only():
            return
        self.file.fill_holes()
        size_bytes, room = self.file.path.stat().st_size, room_bytes(self._store)
        limit = self.free_bytes_max or SIZE_BYTES_MIN
        free_bytes, had_unallocated = self.file.measure_free_bytes(), self._had_unallocated
        share = choose_share(self._measure_rate(size_bytes - free_bytes), free_bytes + room)
        share = _SHARE_WITH_IMAGE if time.monotonic() < self._gives_way_until else share
        change = plan_change(free_bytes, room, limit, share)
        self._had_unallocated = self._has_unallocated()
        if had_unallocated and not self._had_unallocated:
            # A fallocate that doesn't fit leaves no other trace, and the task will try it again.
            change = max(change, _round_down(min(free_bytes, room // 2)))
        new_bytes = max(SIZE_BYTES_MIN, size_bytes + change)
        # A fast writer may soon be paused, and then needs the room that snapshots have freed.
        if new_bytes > size_bytes or share > SHARE:
            self._shrink_at = time.monotonic() + _SHRINK_DELAY_S
        shrinks_too_soon = new_bytes < size_bytes and time.monotonic() < self._shrink_at
        if new_bytes == size_bytes or shrinks_too_soon:
            return
        self.file.resize(new_bytes)
        self._had_unallocated = new_bytes > size_bytes or self._has_unallocated()

    def _has_unallocated(self) -> bool:
        return btrfs.measure_unallocated(self.root) >= _STEP_BYTES

    def _is_read_only(self) -> bool:
        return bool(os.statvfs(self.root).f_flag & os.ST_RDONLY)

    def describe_support(self) -> api.PoolSupport:
        """Say whether the node can have a pool, without creating one. This call blocks."""
        lacks = self._find_lack()
        return api.PoolSupport(is_supported=not lacks, lacks=lacks)

    def _find_lack(self) -> str:
        if not self.free_bytes_max:
            return "the setting pool-free-bytes is 0"
        # In a user namespace, root can't mount a disk.
        if os.geteuid() or Path("/proc/self/uid_map").read_text().split() != _ALL_USERS:
            return "swarmd doesn't run as root"
        if not _has_btrfs():
            return "the kernel has no btrfs"
        for program, package in PACKAGE_BY_POOL_PROGRAM.items():
            if not locate_program(program):
                return f"{package} is not installed"
        if load_libseccomp() is None:
            return "libseccomp is not installed"
        if self.file.is_mounted:
            return ""
        try:
            os.close(os.open("/dev/loop-control", os.O_RDWR))
        except OSError:
            return "the machine has no loop devices"
        disk = next(filter(Path.exists, (self._store, *self._store.parents)))
        if not self.exists and room_bytes(disk) < _ROOM_BYTES_MIN:
            return "the disk has too little free space"
        return ""


@cache
def _has_btrfs() -> bool:
    """Return True if the kernel has btrfs, or would load its module at the first mount."""
    if "btrfs" in Path("/proc/filesystems").read_text().split():
        return True
    try:
        return "insmod" in run_in_step("modprobe", "--dry-run", "--verbose", "btrfs")
    except StepFailed:
        return False


def plan_poll_s(free_bytes: float) -> float:
    """Return the seconds after which free space must be measured again."""
    return max(_POLL_S_MIN, min(free_bytes / _POLL_BYTES_PER_S, _POLL_S_MAX))


def choose_share(bytes_per_s: float, total_bytes: int) -> float:
    """Return the share of the node's free bytes that a pool keeps if it fills at this rate."""
    return min(max(SHARE, bytes_per_s * _BURST_S / max(total_bytes, 1)), _SHARE_IN_BURST)


def plan_change(free_bytes: int, room_bytes: int, limit_bytes: int, share: float) -> int:
    """Return the bytes by which a pool should grow, or a negative number if it should shrink.

    `free_bytes` are free in the pool, and `room_bytes` on the disk outside of it.
    """
    wanted_bytes = min(limit_bytes, int((free_bytes + room_bytes) * share))
    if free_bytes < wanted_bytes * 3 // 4:
        return _round_down(min(room_bytes, wanted_bytes - free_bytes + _STEP_BYTES))
    if free_bytes > wanted_bytes * 3 // 2 + _STEP_BYTES:
        return -_round_down(min(_SHRINK_BYTES_MAX, free_bytes - wanted_bytes))
    return 0


def _round_down(size_bytes: int) -> int:
    return size_bytes // _STEP_BYTES * _STEP_BYTES
