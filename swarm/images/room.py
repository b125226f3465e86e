"""Check free disk space, so that images leave room for a manager's Raft log."""

from __future__ import annotations

import errno
import os
import re
import shutil
from pathlib import Path

from swarm.model.calls.rejections import ErrorKind, rejection_of
from swarm.model.limits import reserved_inodes
from swarm.model.quantities import human_size

# Always keep 512 MiB free, or a tenth of the disk if that is less.
RESERVE_BYTES_MAX = 512 << 20
RESERVE_PART = 10
DISK_FULL_HINT = "Free some space there, for example with `swarmctl image prune`."
# Other programs pass on the words of the kernel or of SQLite.
_DISK_FULL_WORDS = re.compile("no space left|database or disk is full", re.IGNORECASE)


class NoRoom(OSError):  # noqa: N818 - says what is the case
    """The disk is too full for an operation. The message says how to free space."""

    def __init__(self, text: str) -> None:
        super().__init__(errno.ENOSPC, text)


def says_disk_is_full(output: str) -> bool:
    """Return True if another program's error message says that a disk lacks space."""
    return _DISK_FULL_WORDS.search(output) is not None


def is_disk_full_error(error: BaseException | None) -> bool:
    """Return True if a full disk has caused the error, or the one that it has replaced."""
    return error is not None and (
        (isinstance(error, OSError) and error.errno == errno.ENOSPC)
        or rejection_of(error).kind == ErrorKind.DISK_FULL
        or says_disk_is_full(str(error))
        or is_disk_full_error(error.__context__)
    )


def reserve_bytes(folder: Path) -> int:
    """Return the number of bytes that must stay free on the folder's disk."""
    return min(RESERVE_BYTES_MAX, shutil.disk_usage(folder).total // RESERVE_PART)


def is_disk_full(folder: Path) -> bool:
    """Return True if only the reserve of the disk's space or of its inodes is left."""
    disk = os.statvfs(folder)
    lacks_space = disk.f_bavail * disk.f_frsize <= reserve_bytes(folder)
    return lacks_space or disk.f_favail < reserved_inodes(disk.f_files)


def room_bytes(folder: Path) -> int:
    """Return how many bytes can be written to the folder without using the reserved space."""
    folder.mkdir(parents=True, exist_ok=True)
    return max(0, shutil.disk_usage(folder).free - reserve_bytes(folder))


def check_room(folder: Path, needed_bytes: int, what: str) -> None:
    """Raise NoRoom if `needed_bytes` won't fit on the disk. `what` is used in the error message."""
    room = room_bytes(folder)
    if needed_bytes > room:
        raise NoRoom(
            f"{what} needs {human_size(needed_bytes)}, but this node's disk has room for "
            f"only {human_size(room)}. {DISK_FULL_HINT}"
        )


def check_more(folder: Path, more_bytes: int, what: str) -> None:
    """Raise NoRoom if the next chunk of a stream won't fit on the disk."""
    if more_bytes > room_bytes(folder):
        raise NoRoom(f"This node's disk has no room for {what}. {DISK_FULL_HINT}")
