"""Finds the files of a volume that may have changed since the previous pass.

rsync's own test, a file's size and mtime, misses writes. This module runs in the sandbox, and
imports little, because tasks are paused or stopped while it starts. `passes.py` starts it.
See docs/design/backups.md.
"""

# ruff: noqa: PTH116, PTH123 - pathlib is slow to import

from __future__ import annotations

import errno
import fcntl
import os
import stat
import sys
import time
from _blake2 import blake2b
from collections.abc import Iterator
from contextlib import suppress

# These are the paths in the sandbox.
VOLUME, COPY, WORK = "/.swarm/volume", "/.swarm/copy", "/.swarm/work"
# These files are in WORK. A stamp is a digest of the path, inode, size and ctime of a file.
STAMPS, NEW_STAMPS, CHANGED = "stamps", "stamps.new", "changed"

_STAMP_BYTES = 16
# A second write within the resolution of the file system's clock would leave the ctime as it is.
_RECENT_NS = 2_000_000_000
_SMALL_BYTES = 1 << 20  # rsync copies a smaller file about as fast as we compare it.
_BLOCK_BYTES = 64 << 10
_FICLONE = 0x40049409  # This number is from linux/fs.h.
_WRITE_AND_WAIT = 7  # This is SYNC_FILE_RANGE_WRITE_AND_WAIT from linux/fs.h.
# A running task may delete any file, or replace it with a link, a socket or a device.
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO, errno.EACCES)
_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def main() -> None:
    """Measure the volume or list its changes, and print numbers. The arguments are flags."""
    flags = sys.argv[1:]
    try:
        numbers = _measure(*map(int, flags[1:])) if "measure" in flags else [_list_changes(flags)]
    except OSError as error:
        sys.exit(str(error))
    sys.stdout.writelines(f"{number}\n" for number in numbers)


def _measure(from_ns: int, to_ns: int, touches: int = 0) -> list[int]:
    """Return the total size of the files, the disk space that they use, and a number of files.

    These files were last changed in about this period, or are on another file system. With
    `touches`, they get a new ctime. No task may write to the volume then.
    """
    size_bytes = used_bytes = unsettled = 0
    counted_inodes: set[tuple[int, int]] = set()
    device = os.stat(VOLUME).st_dev
    for path, found in _walk_files(is_live=True):
        if from_ns - _RECENT_NS <= found.st_ctime_ns <= to_ns or found.st_dev != device:
            unsettled += 1
            if touches:
                times = (found.st_atime_ns, found.st_mtime_ns)
                with suppress(PermissionError):  # An immutable file can't change.
                    os.utime(os.fsencode(VOLUME) + b"/" + path, ns=times)
        # A file counts once, even if some of its hard links are outside the volume.
        if found.st_nlink > 1:
            if (inode := (found.st_dev, found.st_ino)) in counted_inodes:
                continue
            counted_inodes.add(inode)
        size_bytes += found.st_size
        used_bytes += found.st_blocks * 512
    return [size_bytes, used_bytes, unsettled]


def _list_changes(flags: list[str]) -> int:
    """Write the list of the changed files, and return their total size."""
    total_bytes = 0
    changed = _find_changes(trusts_ctime="trust-ctime" in flags, is_last="last" in flags)
    with open(f"{WORK}/{CHANGED}", "wb") as listed:
        for path, size in changed:
            listed.write(path + b"\0")
            total_bytes += size
            if "update-copy" in flags:
                _update_copy(path, size)
    return total_bytes


def _find_changes(*, trusts_ctime: bool, is_last: bool) -> Iterator[tuple[bytes, int]]:
    """Yield the relative path and size of each changed regular file, and write the new stamps."""
    known = _read_stamps()
    device = os.stat(VOLUME).st_dev
    with open(f"{WORK}/{NEW_STAMPS}", "wb") as stamps:
        for path, found in _walk_files(is_live=not is_last):
            stamp = _make_stamp(path, found)
            if stamp in known:
                stamps.write(stamp)
                continue
            if trusts_ctime and found.st_dev == device and not is_last and _settle(path, found):
                stamps.write(stamp)
            yield path, found.st_size


def _read_stamps() -> set[bytes]:
    try:
        with open(f"{WORK}/{STAMPS}", "rb") as file:
            return set(iter(lambda: file.read(_STAMP_BYTES), b""))
    except FileNotFoundError:
        return set()


def _make_stamp(path: bytes, found: os.stat_result) -> bytes:
    facts = b"%d %d %d %b" % (found.st_ino, found.st_size, found.st_ctime_ns, path)
    return blake2b(facts, digest_size=_STAMP_BYTES).digest()


def _settle(path: bytes, found: os.stat_result) -> bool:
    """Return True if every later write to the file is sure to change its ctime."""
    if time.time_ns() - found.st_ctime_ns < _RECENT_NS:
        return False
    file = _open_file(path)
    if file is None:
        return False
    try:
        # A write through mmap changes the ctime only if its page was clean.
        _clean_pages(file)
        return os.fstat(file).st_ino == found.st_ino
    finally:
        os.close(file)


def _clean_pages(file: int) -> None:
    """Write the file's dirty pages. fdatasync would also flush the disk, once for each file."""
    import ctypes  # The last pass starts faster without it.

    whole_file = (ctypes.c_int64(0), ctypes.c_int64(0))
    if ctypes.CDLL(None, use_errno=True).sync_file_range(file, *whole_file, _WRITE_AND_WAIT):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _walk_files(*, is_live: bool) -> Iterator[tuple[bytes, os.stat_result]]:
    root = os.fsencode(VOLUME) + b"/"
    folders = [root]
    while folders:
        try:
            with os.scandir(folders.pop()) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        folders.append(entry.path)
                    elif entry.is_file(follow_symlinks=False):
                        try:
                            found = entry.stat(follow_symlinks=False)
                        except FileNotFoundError:
                            continue
                        yield entry.path[len(root) :], found
        except OSError as error:
            if not is_live or error.errno not in _REPLACED:
                raise


def _open_file(path: bytes) -> int | None:
    """Open a regular file of the volume, or return None if there is none at this path any more."""
    try:
        file = os.open(os.fsencode(VOLUME) + b"/" + path, _READ)
    except OSError as error:
        if error.errno in _REPLACED:
            return None
        raise
    if stat.S_ISREG(os.fstat(file).st_mode):
        return file
    os.close(file)
    return None


def _update_copy(path: bytes, size: int) -> None:
    """Give a changed file's copy the same contents, or leave no copy, so that rsync makes one."""
    *parents, name = path.split(b"/")
    is_large = size >= _SMALL_BYTES
    folder = _open_copy_folder(parents, create=is_large)
    if folder is None:
        return
    try:
        try:
            found = os.stat(name, dir_fd=folder, follow_symlinks=False)
        except FileNotFoundError:
            found = None
        if found and not stat.S_ISREG(found.st_mode):
            return
        # Writing to a copy with hard links would also change its other names.
        if found and (found.st_nlink > 1 or not is_large):
            os.unlink(name, dir_fd=folder)
            found = None
        if is_large and (source := _open_file(path)) is not None:
            try:
                _write_copy(source, folder, name, exists=found is not None)
            finally:
                os.close(source)
    finally:
        os.close(folder)


def _open_copy_folder(names: list[bytes], *, create: bool) -> int | None:
    """Open a folder of the copy without following links, or return None if there is none."""
    folder = os.open(COPY, os.O_DIRECTORY)
    for name in names:
        parent = folder
        try:
            if create and not os.access(name, os.F_OK, dir_fd=parent, follow_symlinks=False):
                os.mkdir(name, 0o700, dir_fd=parent)
            folder = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        except (FileNotFoundError, NotADirectoryError):
            return None
        finally:
            os.close(parent)
    return folder


def _write_copy(source: int, folder: int, name: bytes, *, exists: bool) -> None:
    found = os.fstat(source)
    copy = os.open(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600, dir_fd=folder)
    try:
        # A clone can't shorten a file.
        os.ftruncate(copy, min(found.st_size, os.fstat(copy).st_size))
        try:
            fcntl.ioctl(copy, _FICLONE, source)
        except OSError:
            if not exists:
                os.unlink(name, dir_fd=folder)
                return
            _write_differences(source, copy, found.st_size)
        # With the same size and mtime, rsync copies only the file's attributes.
        os.utime(copy, ns=(found.st_atime_ns, found.st_mtime_ns))
    finally:
        os.close(copy)


def _write_differences(source: int, copy: int, size: int) -> None:
    os.ftruncate(copy, size)
    offset = 0
    while (offset := min(_next_data(file, offset, size) for file in (source, copy))) < size:
        block = os.pread(source, _BLOCK_BYTES, offset)
        if block != os.pread(copy, _BLOCK_BYTES, offset):
            written = 0
            while written < len(block):
                written += os.pwrite(copy, block[written:], offset + written)
        offset += _BLOCK_BYTES


def _next_data(file: int, offset: int, size: int) -> int:
    """Return the first offset from `offset` on that isn't in a hole, or `size` if there is none."""
    try:
        return os.lseek(file, offset, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return size
