"""Creates the folders of local volumes, and fills empty ones with an image's files.

The files are first copied to a folder beside the volume, which no container can reach. So no task
starts with a part of the files, even after a crash.
"""

from __future__ import annotations

import os
import stat
import threading
from pathlib import Path
from weakref import WeakValueDictionary

from swarm.host.trees import remove_tree
from swarm.worker.runtime.mounts import find_host_mount
from swarm.worker.runtime.rootfs import copy_up, is_empty, sync_file_system

_lock_by_volume = WeakValueDictionary[Path, threading.Lock]()
_lock = threading.Lock()


def make_volume(volume: Path, content: Path | None) -> None:
    """Create a volume if it is missing. As in Docker, an empty one gets a copy of `content`."""
    with _lock:
        volume_lock = _lock_by_volume.setdefault(volume, threading.Lock())
    # The leading dot avoids clashing with a real volume's name.
    partial, complete = (volume.with_name(f".{volume.name}.{end}") for end in ("new", "copy"))
    with volume_lock:
        remove_tree(partial)  # A crashed agent may have left it.
        if not volume.exists():
            remove_tree(complete)  # It was meant for an earlier volume with this name.
            _copy_atomically(content, partial, volume)
        elif not complete.exists() and content and _can_fill(volume, content):
            _copy_atomically(content, partial, complete)
        if complete.exists():
            _move_into(volume, complete)


def _can_fill(volume: Path, content: Path) -> bool:
    if not (content.is_dir() and is_empty(volume)):
        return False
    # Files can't be renamed into a disk that an administrator has mounted as the volume.
    return find_host_mount(volume.resolve()) == find_host_mount(volume.parent.resolve())


def _copy_atomically(content: Path | None, partial: Path, target: Path) -> None:
    try:
        partial.mkdir(parents=True, mode=0o755)
        if content is not None:
            copy_up(content, partial)
        if not is_empty(partial):
            # Sync before the rename, or a power failure could leave the volume's files empty.
            sync_file_system(partial)
        partial.rename(target)
    except BaseException:
        remove_tree(partial)
        raise


def _move_into(volume: Path, copy: Path) -> None:
    """Move the files, owner and mode of `copy` to the volume. This can be repeated after a crash.

    The volume's folder must stay, because running containers have mounted it. Their files win.
    """
    found = copy.stat()
    os.chown(volume, found.st_uid, found.st_gid)
    volume.chmod(stat.S_IMODE(found.st_mode))
    for entry in list(copy.iterdir()):
        if not os.path.lexists(volume / entry.name):
            entry.rename(volume / entry.name)
    remove_tree(copy)
