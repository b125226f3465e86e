"""Durable file writes and their errors.

A file is written under a temporary name, synced and renamed, and then its folder is synced. A
failed fsync is never retried, because the kernel may have dropped the dirty pages and would then
report success (https://wiki.postgresql.org/wiki/Fsync_Errors).
"""

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

_NO_SPACE_CODES = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class FatalDiskError(Exception):
    """A write or fsync failed. The disk's contents are unknown, so the process must exit."""


class NoSpaceError(Exception):
    """The disk is full. No existing data was changed."""


class CorruptFileError(Exception):
    """A file is damaged at byte `offset` in a way that a crash can't explain."""

    def __init__(self, path: Path, offset: int, problem: str, recovery_hint: str) -> None:
        super().__init__(f"{path} is damaged at byte {offset}: {problem}. {recovery_hint}")
        self.path = path
        self.offset = offset


def _file_size(fd: int) -> int:
    return os.fstat(fd).st_size


# swarmctl imports this module on macOS too, which lacks fdatasync and posix_fallocate.
def _sync_data(fd: int) -> None:
    os.fdatasync(fd)


def _allocate(fd: int, offset: int, size_bytes: int) -> None:
    os.posix_fallocate(fd, offset, size_bytes)


def _open_reader(path: Path) -> BinaryIO:
    return path.open("rb")


@dataclass(frozen=True)
class Disk:
    """The file system calls used to store the Raft log and snapshots.

    Tests replace them to inject failures, and the simulator replaces them to drop unsynced data.
    """

    fdatasync: Callable[[int], None] = _sync_data
    fsync: Callable[[int], None] = os.fsync
    allocate: Callable[[int, int, int], None] = _allocate
    pwrite: Callable[[int, bytes, int], int] = os.pwrite
    open: Callable[[Path, int, int], int] = os.open
    close: Callable[[int], None] = os.close
    size: Callable[[int], int] = _file_size
    cut: Callable[[int, int], None] = os.ftruncate
    reader: Callable[[Path], BinaryIO] = _open_reader
    names: Callable[[Path], list[str]] = os.listdir
    rename: Callable[[Path, Path], None] = os.replace
    unlink: Callable[[Path], None] = os.unlink
    is_folder: Callable[[Path], bool] = os.path.isdir
    make_folder: Callable[[Path, int], None] = os.mkdir


REAL_DISK = Disk()


def is_no_space(error: OSError) -> bool:
    """Return True if the error means a full disk, an exceeded quota or a file size limit."""
    return error.errno in _NO_SPACE_CODES


def fatal_error(doing: str, path: Path, error: OSError) -> FatalDiskError:
    what_to_do = "Check the disk with dmesg and smartctl"
    if is_no_space(error):
        what_to_do = "Free some space there"
    return FatalDiskError(
        f"{doing} {path} failed ({error.strerror or error}). The file may be damaged. "
        f"{what_to_do}, then start swarmd again."
    )


def write_all(fd: int, data: bytes, offset: int, disk: Disk = REAL_DISK) -> None:
    """Write all of `data` at `offset`, continuing after short writes."""
    done = disk.pwrite(fd, data, offset)
    while done < len(data):
        done += disk.pwrite(fd, data[done:], offset + done)


def sync_file(fd: int, path: Path, disk: Disk = REAL_DISK) -> None:
    """Sync an open file to disk, or raise FatalDiskError."""
    try:
        disk.fsync(fd)
    except OSError as error:
        raise fatal_error("fsync of", path, error) from error


def fsync_folder(folder: Path, disk: Disk = REAL_DISK) -> None:
    """Make creations, renames and removals in `folder` durable, or raise FatalDiskError."""
    fd = disk.open(folder, os.O_RDONLY | os.O_DIRECTORY, 0)
    try:
        disk.fsync(fd)
    except OSError as error:
        raise fatal_error("fsync of the folder", folder, error) from error
    finally:
        disk.close(fd)


def remove_file(path: Path, disk: Disk = REAL_DISK) -> None:
    """Remove a file if it exists. The caller must sync the folder."""
    try:
        disk.unlink(path)
    except FileNotFoundError:
        pass


def make_folder(folder: Path, disk: Disk = REAL_DISK, mode: int = 0o700) -> None:
    """Durably create a folder and its parents if they don't exist."""
    missing: list[Path] = []
    while not disk.is_folder(folder):
        missing.append(folder)
        folder = folder.parent
    for path in reversed(missing):
        try:
            disk.make_folder(path, mode)
        except FileExistsError:
            pass
        fsync_folder(path.parent, disk)


def write_synced(path: Path, data: bytes, mode: int = 0o600, disk: Disk = REAL_DISK) -> None:
    """Overwrite and sync a file.

    The caller must sync the folder. If the disk is full, remove the partial file and raise
    NoSpaceError. Other write failures raise FatalDiskError.
    """
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
    except OSError as error:
        if is_no_space(error):
            raise _no_space(path) from error
        raise
    try:
        os.fchmod(fd, mode)
        write_all(fd, data, 0, disk)
        sync_file(fd, path, disk)
    except OSError as error:
        path.unlink(missing_ok=True)
        if is_no_space(error):
            raise _no_space(path) from error
        raise fatal_error("writing", path, error) from error
    finally:
        os.close(fd)


def _no_space(path: Path) -> NoSpaceError:
    return NoSpaceError(f"The disk is too full to write {path}. Free some space and try again.")


def write_durably(path: Path, data: bytes, mode: int = 0o600, disk: Disk = REAL_DISK) -> None:
    """Replace a file atomically, so that a crash leaves either the old or the new content.

    Raise NoSpaceError if the disk is full, and FatalDiskError if a write or fsync fails.
    """
    beside = path.with_name(f".{path.name}.tmp")
    write_synced(beside, data, mode, disk)
    beside.replace(path)
    fsync_folder(path.parent, disk)
