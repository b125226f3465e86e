"""Looks for damaged blocks in a btrfs pool. This program runs in a sandbox.

Without arguments, it scrubs FOLDER and exits with 1 if damage remains. With the argument `read`, it
prints the path of the first file in FOLDER that can't be read, because a scrub names none.
"""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

from swarm.worker.volumes.pool import btrfs

FOLDER = "/.swarm/pool"
_READ_BYTES = 1 << 20


def find_unreadable(folder: str) -> str:
    """Return the path of a file or folder whose blocks are damaged, or "". Follow no links."""
    waiting = [folder]
    while waiting:
        path = current = waiting.pop()
        try:
            with os.scandir(current) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(entry.path)
                    elif entry.is_file(follow_symlinks=False):
                        _read_file(path := entry.path)
        except OSError as error:
            if error.errno in (errno.EIO, errno.EUCLEAN):
                return path
    return ""


def _read_file(path: str) -> None:
    descriptor, offset = os.open(path, os.O_RDONLY), 0
    try:
        while True:
            # A sparse file can have exabytes.
            offset = os.lseek(descriptor, offset, os.SEEK_DATA)
            size_bytes = len(os.pread(descriptor, _READ_BYTES, offset))
            # The tasks need the kernel's cache more.
            os.posix_fadvise(descriptor, offset, size_bytes, os.POSIX_FADV_DONTNEED)
            offset += size_bytes  # A read ends early if a damaged block follows.
    except OSError as error:
        if error.errno != errno.ENXIO:  # No more data follows.
            raise
    finally:
        os.close(descriptor)


def main() -> None:
    if sys.argv[1:] == ["read"]:
        sys.stdout.buffer.write(os.fsencode(find_unreadable(FOLDER).removeprefix(FOLDER)))
    elif count := btrfs.scrub(Path(FOLDER)):
        sys.exit(f"btrfs can't repair {count} blocks")
