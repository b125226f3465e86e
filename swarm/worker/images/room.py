"""Room on the node's disk. What would fill it is refused before: a manager's log needs some."""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import suppress
from pathlib import Path

from swarm.model.units import human_size

# Left free whatever comes; of a small disk a tenth.
RESERVE_BYTES_MAX = 512 << 20
RESERVE_PART = 10
BLOCK_BYTES = 512  # of st_blocks, stat(2)
DISK_FULL_HINT = "Free some space there, for example with `swarmctl image prune`."


def tree_bytes(folder: Path) -> int:
    """What a folder with all in it takes on the disk; files that go meanwhile count as nothing."""
    taken = 0
    for parent, folders, files in os.walk(folder):
        for name in (*folders, *files):
            with suppress(OSError):
                taken += os.lstat(os.path.join(parent, name)).st_blocks * BLOCK_BYTES  # noqa: PTH118
    return taken


class NoRoom(OSError):  # noqa: N818 - says what is the case
    """`strerror` says what was to come, and what to do."""

    def __init__(self, text: str) -> None:
        super().__init__(errno.ENOSPC, text)


def reserve_bytes(folder: Path) -> int:
    """What stays free of the folder's disk. Raises OSError."""
    return min(RESERVE_BYTES_MAX, shutil.disk_usage(folder).total // RESERVE_PART)


def room_bytes(folder: Path) -> int:
    """What may be written there. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    return max(0, shutil.disk_usage(folder).free - reserve_bytes(folder))


def check_room(folder: Path, needed_bytes: int, what: str) -> None:
    """Before `what`, which takes so much in all. Raises NoRoom, OSError."""
    room = room_bytes(folder)
    if needed_bytes > room:
        raise NoRoom(
            f"{what} needs {human_size(needed_bytes)}, but this node's disk has room for "
            f"only {human_size(room)}. {DISK_FULL_HINT}"
        )


def check_more(folder: Path, more_bytes: int, what: str) -> None:
    """Before each portion of `what`, whose end nobody knows. Raises NoRoom, OSError."""
    if more_bytes > room_bytes(folder):
        raise NoRoom(f"This node's disk has no room for {what}. {DISK_FULL_HINT}")
