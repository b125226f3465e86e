"""The file and the loop device below a node's btrfs pool (docs/design/data.md).

All methods block, and raise StepFailed or the errors of the disk.
"""

from __future__ import annotations

import errno
import mmap
import os
import shutil
import stat
from contextlib import suppress
from pathlib import Path

from swarm.host.disk import fsync_folder
from swarm.host.programs import ProgramFailed, run_program
from swarm.host.trees import BLOCK_BYTES
from swarm.images import room
from swarm.model.quantities import human_size
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.programs import find_program

# The pool is mounted at this name in the store's folder.
POOL_FOLDER = ".pool"
SIZE_BYTES_MIN = 256 << 20  # btrfs can't be resized to less.
# btrfs refuses writes while it still shows some free space, and the pool grows in steps.
FULL_BYTES = 64 << 20
_ALLOCATION_BYTES = 16 << 20  # This is less than a disk's reserve.
_SECTOR_BYTES = 4096  # btrfs ignores a smaller growth.
# Each fsync writes several blocks of btrfs's trees, so they get the smallest size. With larger
# pages, mkfs chooses the size, because older kernels need blocks that fill a page.
_TREE_BLOCK_BYTES = 4096 if mmap.PAGESIZE == 4096 else None
# Discarding would make the file sparse. With flushoncommit, a snapshot has every earlier write.
_MOUNT_OPTIONS = "noatime,nodiscard,flushoncommit"
# A snapshot waits for the unsynced writes of the whole pool, and commits wait for the snapshot.
_DIRTY_BYTES_MAX = 128 << 20


class PoolFile:
    """It is never sparse, because btrfs goes read-only if the disk below it is full."""

    def __init__(self, store: Path) -> None:
        self.mount_point = store / POOL_FOLDER
        self.path = store / f"{POOL_FOLDER}.img"

    @property
    def is_mounted(self) -> bool:
        return os.path.ismount(self.mount_point)

    @property
    def is_in_use(self) -> bool:
        """True if the file is mounted. An admin's own mount has no file, and keeps its size."""
        return self.is_mounted and self.path.exists()

    @property
    def is_slower_than_new(self) -> bool:
        """True if the mounted file has larger tree blocks than `create` would give it."""
        return _TREE_BLOCK_BYTES not in (None, btrfs.read_tree_block_bytes(self.mount_point))

    def create(self) -> None:
        """Create the file with an empty file system. It replaces an old one only when complete."""
        (new := self.path.with_suffix(".new")).unlink(missing_ok=True)
        if (free_bytes := room.room_bytes(new.parent)) < SIZE_BYTES_MIN:
            raise StepFailed(f"The node's disk has room for only {human_size(free_bytes)}.")
        try:
            new.touch(mode=0o600)
            # If the disk has btrfs too, it must overwrite the file in place.
            with suppress(StepFailed):
                run_in_step("chattr", "+C", new)
            _allocate(new, SIZE_BYTES_MIN)
            options = [f"--nodesize={_TREE_BLOCK_BYTES}"] if _TREE_BLOCK_BYTES else []
            run_in_step("mkfs.btrfs", "--quiet", "--nodiscard", "--metadata=dup", *options, new)
            _allocate(new, SIZE_BYTES_MIN)
            new.rename(self.path)
        finally:
            new.unlink(missing_ok=True)
        fsync_folder(new.parent)

    def mount(self) -> None:
        self.mount_point.mkdir(mode=0o700, exist_ok=True)
        _make_device_file()
        # A container may still hold an earlier mount. A second device would corrupt the pool.
        device = run_in_step(
            "losetup", "--find", "--show", "--nooverlap", "--sector-size=4096", self.path
        )
        try:
            with suppress(StepFailed):  # Some file systems have no direct I/O.
                run_in_step("losetup", "--direct-io=on", device)
            run_in_step("mount", "-t", "btrfs", "-o", _MOUNT_OPTIONS, device, self.mount_point)
        finally:
            # The kernel frees a device that is in use when its last mount ends.
            run_in_step("losetup", "--detach", device)
        # btrfs writes its two copies of tree blocks in turns. Only a scheduler merges such writes.
        with suppress(OSError):  # The kernel may lack it.
            Path("/sys/block", Path(device).name, "queue/scheduler").write_text("mq-deadline")
        for link in Path("/sys/fs/btrfs").glob(f"*/devices/{Path(device).name}"):
            with suppress(OSError):  # Linux has these files since 6.2.
                (link.parents[1] / "bdi/max_bytes").write_text(str(_DIRTY_BYTES_MAX))
                (link.parents[1] / "bdi/strict_limit").write_text("1")

    def switch_off_checksums(self) -> None:
        """Create all further files without checksums of their data. Older files keep theirs."""
        run_in_step("mount", "-o", "remount,nodatasum", self.mount_point)

    def release(self) -> None:
        """Unmount the pool and free its loop device. The data stays. An admin's own mount stays."""
        if not os.path.exists(self.path) or os.geteuid():  # noqa: PTH110 - Path raises for EACCES
            return
        while self.is_mounted:
            run_in_step("umount", "--lazy", self.mount_point)
        for device in self._list_devices():
            with suppress(StepFailed):  # The kernel may just have freed it.
                run_in_step("losetup", "--detach", device)

    def resize(self, size_bytes: int) -> None:
        """Grow or shrink the pool. The file is never smaller than its file system."""
        if not (devices := self._list_devices()):
            raise StepFailed(f"{self.mount_point} is not a mount of {self.path}.")
        if size_bytes < (old_bytes := self.path.stat().st_size):
            try:
                btrfs.resize(self.mount_point, size_bytes)
            except OSError as error:
                if error.errno == errno.ENOSPC:
                    # btrfs now considers itself full. It would refuse writes until it grows.
                    self.resize(old_bytes + _SECTOR_BYTES)
                raise
            sync_file_system(self.mount_point)
            os.truncate(self.path, size_bytes)
            run_in_step("losetup", "--set-capacity", devices[0])
            return
        # The first round finishes an interrupted growth. If btrfs is busy, it fails before the
        # file has grown in vain.
        for next_bytes in (old_bytes, size_bytes):
            if next_bytes > old_bytes:  # Going through the whole file would delay the growth.
                _allocate(self.path, next_bytes)
            run_in_step("losetup", "--set-capacity", devices[0])
            btrfs.resize(self.mount_point, next_bytes)

    def fill_holes(self) -> None:
        """Allocate the blocks that fstrim, or a copy of the file, has left out."""
        found = self.path.stat()
        if 0 < found.st_size - found.st_blocks * BLOCK_BYTES <= room.room_bytes(self.path.parent):
            _allocate(self.path, found.st_size)

    def measure_free_bytes(self) -> int:
        usage = shutil.disk_usage(self.mount_point)
        # During a shrink, btrfs's figure can fall below zero, and then wraps around.
        return usage.free if usage.free <= usage.total else 0

    def measure_usable_bytes(self) -> int:
        """Return the free bytes in the pool and around it. A resize doesn't change the sum."""
        while True:
            size_bytes = btrfs.read_size(self.mount_point)
            free_bytes = self.measure_free_bytes() + room.room_bytes(self.path.parent)
            # During a resize, some of the file belongs neither to the pool nor to the disk.
            free_bytes += self.path.stat().st_size - size_bytes
            if btrfs.read_size(self.mount_point) == size_bytes:
                return free_bytes

    def measure_spare(self) -> dict[int, int]:
        """Map the device of the file's disk to the bytes that the pool could give back to it.

        A disk that is really full has none, because the pool may fail to shrink.
        """
        if not self.is_in_use or room.is_disk_full(self.path.parent):
            return {}
        return {self.path.stat().st_dev: self.measure_free_bytes()}

    def _list_devices(self) -> list[str]:
        return run_in_step(
            "losetup", "--noheadings", "--output=NAME", "--associated", self.path
        ).split()


def room_bytes(folder: Path) -> int:
    """Return how many bytes a transfer may write to a folder. In a pool, that includes growth."""
    if _find_file(folder) is None:
        return room.room_bytes(folder)
    return max(0, measure_usable_bytes(folder) - room.reserve_bytes(folder))


def measure_usable_bytes(folder: Path) -> int:
    """Return how many bytes a task can still write to a folder. In a pool, that includes growth."""
    if (file := _find_file(folder)) is None:
        return shutil.disk_usage(folder).free
    return file.measure_usable_bytes()


def is_disk_full(folder: Path) -> bool:
    """Return True if a transfer must stop writing to a folder, which may be in a pool."""
    return not room_bytes(folder) if _find_file(folder) else room.is_disk_full(folder)


def _find_file(folder: Path) -> PoolFile | None:
    files = (PoolFile(one.parent) for one in (folder, *folder.parents) if one.name == POOL_FOLDER)
    return next((file for file in files if file.is_in_use), None)


def _make_device_file() -> None:
    """Create the file of the next free loop device. A container's /dev doesn't get new ones."""
    device = Path(run_in_step("losetup", "--find").split()[0])
    if not device.exists():
        numbers = Path("/sys/block", device.name, "dev").read_text().split(":")
        with suppress(FileExistsError):
            os.mknod(device, stat.S_IFBLK | 0o600, os.makedev(*map(int, numbers)))


def _allocate(path: Path, size_bytes: int) -> None:
    with path.open("r+b") as file:
        old_bytes = os.fstat(file.fileno()).st_size
        try:
            # XFS needs free space for a whole range, even if the file has its blocks already.
            first = old_bytes if size_bytes > old_bytes else 0
            for offset in range(first, size_bytes, _ALLOCATION_BYTES):
                length = min(_ALLOCATION_BYTES, size_bytes - offset)
                os.posix_fallocate(file.fileno(), offset, length)
        except OSError:
            file.truncate(old_bytes)
            raise
        os.fsync(file.fileno())


def run_in_step(program: str, *arguments: str | Path) -> str:
    """Return a program's output, or raise StepFailed with its error."""
    # Programs such as kmod and busybox act on the name by which they are called.
    command, path = (program, *map(str, arguments)), find_program(program)
    try:
        return run_program(*command, executable=path, timeout_s=None).strip()
    except ProgramFailed as error:
        reason = error.stderr.strip().partition("\n")[0] or f"{program} has failed"
        raise StepFailed(f"{reason.rstrip('.')}.") from None
