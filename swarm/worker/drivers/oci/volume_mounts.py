"""Mounts subpaths of volumes, and volumes that have the options `type`, `device` and `o`.

The options mean the same as for Docker's driver `local`, and as in `mount -t TYPE -o O DEVICE`.
See https://docs.docker.com/reference/cli/docker/volume/create/#opt.
"""

from __future__ import annotations

import hashlib
import json
import os
import socket
import subprocess
import tarfile
import threading
from collections.abc import Generator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from weakref import WeakValueDictionary

from swarm import api
from swarm.worker.core.network.facts import router_mark
from swarm.worker.drivers.monitored.contents import copier_command
from swarm.worker.runtime.driver import Identity, RuntimeRefused
from swarm.worker.runtime.mounts import read_host_mounts
from swarm.worker.runtime.rootfs import (
    MS_BIND,
    create_folder,
    is_empty,
    mount_file_system,
    open_without_links,
    sync_file_system,
    unmount,
)

_MS_REMOUNT, _MS_REC, _MS_SLAVE = 0x20, 0x4000, 0x80000
# A volume contains this file while it is being filled with the image's files.
_COPYING = ".swarm-copying"
LINK_LEADS_OUT = "a link leads out of the volume. Replace it with a relative link."
_THREADS_MAX = 32
# Maps each word of `o` that is a flag of mount(2) to its bit. Other words go to the file system.
_FLAG_BY_WORD = {
    **dict.fromkeys(("defaults", "rw", "suid", "dev", "exec", "async", "atime"), 0),
    "ro": 0x1, "nosuid": 0x2, "nodev": 0x4, "noexec": 0x8, "sync": 0x10, "dirsync": 0x80,
    "noatime": 0x400, "nodiratime": 0x800, "relatime": 1 << 21, "strictatime": 1 << 24,
    "bind": MS_BIND, "rbind": MS_BIND | _MS_REC,
}  # fmt: skip


def check_options(mount: api.Mount) -> None:
    """Raise RuntimeRefused if a volume's options are unknown or incomplete."""
    keys = set(mount.volume_options)
    if keys and keys - {"o"} != {"type", "device"}:
        raise RuntimeRefused(
            f'The volume "{mount.source}" has the options {", ".join(sorted(keys))}. It needs '
            '"type" and "device". The only other option is "o".',
            "mounts",
        )


class VolumeMounts:
    """A node's mounted volumes. Each stays mounted while a task's container uses it.

    The mount points are outside the node's state folder. Otherwise deleting that folder or a volume
    could delete the files on a file server.

    An unreachable server blocks `mount` and `release` for minutes. Call them on `threads`, so that
    they can't use up the threads that other tasks need.
    """

    def __init__(self, identity: Identity) -> None:
        self.threads = ThreadPoolExecutor(_THREADS_MAX)
        mark = router_mark(identity.cluster_id, identity.node_id)
        self._directory = Path(f"/run/swarm-volumes-{mark}")
        self._lock_by_name = WeakValueDictionary[str, threading.Lock]()
        self._lock = threading.Lock()

    def mount(self, task_id: str, volume: api.Mount, content: Path | None) -> Path:
        """Mount the volume for a task, and return the mount point. Raise RuntimeRefused on failure.

        If the file system is empty, it gets a copy of the folder `content`.
        """
        options = dict(volume.volume_options)
        folder = self._folder_for(volume.source or (task_id, volume.target), options)
        target = folder / "data"
        with self._lock_of(folder):
            self._add_user(folder, task_id)
            try:
                if not _is_mounted(options, target):
                    unmount(target)  # Running containers keep their own copy of a stale mount.
                    target.mkdir(exist_ok=True)
                    _mount_device(options, target)
                _fill_if_empty(target, content)
            except (OSError, ValueError, RecursionError) as error:
                # The message leaves out `o`, which can contain a password.
                why = getattr(error, "strerror", None) or error
                raise RuntimeRefused(
                    f"Can't mount {options['device']} (type {options['type']}) as volume "
                    f"{volume.source or volume.target}: {why}",
                    "mounts",
                ) from None
        return target

    def mount_subpath(
        self, task_id: str, volume: api.Mount, root: Path, content: Path | None
    ) -> Path:
        """Mount the subpath of the volume at `root` for a task, and return the mount point.

        No container can reach the mount point, so none can swap it for a link before the task
        starts. An empty folder gets a copy of `content`. Raise RuntimeRefused on failure.
        """
        folder = self._folder_for(task_id, volume.target, volume.volume_subpath)
        target = folder / "data"
        # Tasks that share a subpath must not fill it at the same time.
        with self._lock_of(self._folder_for(volume.source)), subpath_errors(volume):
            self._add_user(folder, task_id)
            if target not in read_host_mounts():
                subpath, create = volume.volume_subpath, volume.bind_create_source
                _bind_subpath(root, subpath, target, create=create)
            if target.is_dir():
                _fill_if_empty(target, content)
        return target

    def is_user(self, task_id: str) -> bool:
        """Return True if the task has a mounted volume. This doesn't block."""
        return bool(self._markers_of(task_id))

    def release(self, task_id: str) -> None:
        """Unmount the task's volumes, unless other tasks use them. This never deletes data."""
        for user in self._markers_of(task_id):
            folder = user.parent.parent
            with self._lock_of(folder):
                if list(user.parent.iterdir()) == [user]:
                    unmount(folder / "data")
                user.unlink(missing_ok=True)
                with self._lock, suppress(OSError):  # Only empty folders can be removed.
                    user.parent.rmdir()
                    _remove_mount_point(folder / "data")
                    folder.rmdir()
                    self._directory.rmdir()

    def _folder_for(self, *identity: object) -> Path:
        key = json.dumps(identity, sort_keys=True)
        return self._directory / hashlib.sha256(key.encode()).hexdigest()[:32]

    def _add_user(self, folder: Path, task_id: str) -> None:
        with self._lock:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            (folder / "users").mkdir(parents=True, exist_ok=True)
        (folder / "users" / task_id).touch()

    def _markers_of(self, task_id: str) -> list[Path]:
        with self._lock:
            return list(self._directory.glob(f"*/users/{task_id}"))

    def _lock_of(self, folder: Path) -> threading.Lock:
        with self._lock:
            return self._lock_by_name.setdefault(folder.name, threading.Lock())


@contextmanager
def subpath_errors(volume: api.Mount) -> Generator[None]:
    """Turn the errors of looking up or mounting a subpath into RuntimeRefused."""
    what = f"the subpath {volume.volume_subpath} of volume {volume.source}"
    try:
        yield
    except FileNotFoundError:
        raise RuntimeRefused(
            f"Can't mount {what}, because it doesn't exist on this node. Create it first, from a "
            "container that mounts the whole volume.",
            "mounts",
        ) from None
    except (OSError, ValueError, RecursionError) as error:
        why = getattr(error, "strerror", None) or error
        raise RuntimeRefused(f"Can't mount {what}: {why}", "mounts") from None


def _bind_subpath(root: Path, subpath: str, target: Path, *, create: bool = False) -> None:
    """Bind a file or folder of a volume at `target`. Raise ValueError if it is outside.

    With `create`, a missing subpath becomes a folder.
    """
    root = root.resolve(strict=True)
    source = Path(os.path.realpath(root / subpath))
    if not source.is_relative_to(root):
        raise ValueError(LINK_LEADS_OUT)
    inside = source.relative_to(root)
    # A container may have changed the path since the check, so use only what we have opened.
    for folder in reversed((inside, *inside.parents)) if create else ():
        with ExitStack() as opened:
            create_folder(open_without_links(root, folder.parent, opened) / folder.name)
    with ExitStack() as opened:
        pinned = open_without_links(root, inside, opened)
        if pinned.is_dir():
            target.mkdir(exist_ok=True)
        else:
            target.touch()
        mount_file_system(str(pinned), target, "", MS_BIND | _MS_REC, "")
    mount_file_system("", target, "", _MS_SLAVE | _MS_REC, "")


def _remove_mount_point(path: Path) -> None:
    """Remove an empty folder or a file. The kernel refuses this while it is mounted."""
    if path.is_dir():
        path.rmdir()
    else:
        path.unlink(missing_ok=True)


def _parse_words(options: Mapping[str, str]) -> tuple[int, list[str]]:
    """Split the option `o` into the flags of mount(2) and the words for the file system."""
    words = [word for word in options.get("o", "").split(",") if word]
    flags = 0
    for word in words:
        flags |= _FLAG_BY_WORD.get(word, 0)
    return flags, [word for word in words if word not in _FLAG_BY_WORD]


def _is_mounted(options: Mapping[str, str], target: Path) -> bool:
    """Return True if the device is mounted, and its folder or share hasn't been replaced since."""
    flags, _ = _parse_words(options)
    try:
        source = options["device"] if flags & MS_BIND else target
        return target in read_host_mounts() and target.samefile(source)
    except OSError:
        return False


def _mount_device(options: Mapping[str, str], target: Path) -> None:
    # We call mount(2) ourselves, because mount(8) would show passwords in the process list.
    flags, words = _parse_words(options)
    data = ",".join(map(_resolve_server, words))
    mount_file_system(options["device"], target, options["type"], flags, data)
    if flags & MS_BIND:
        # Without this, unmounting the volume would also unmount disks below the host's folder.
        mount_file_system("", target, "", _MS_SLAVE | _MS_REC, "")
        if flags & ~(MS_BIND | _MS_REC):
            # The kernel ignores flags such as "ro" when it creates a bind mount.
            mount_file_system("", target, "", flags | _MS_REMOUNT, "")


def _resolve_server(word: str) -> str:
    """Replace the name in `addr=NAME` with its address, because the kernel can't look it up."""
    key, _, host = word.partition("=")
    return f"addr={socket.getaddrinfo(host, None)[0][4][0]}" if key == "addr" else word


def _fill_if_empty(volume: Path, content: Path | None) -> None:
    """Copy `content` into an empty volume. Raise ValueError if an earlier copy is unfinished."""
    if content is None or not content.is_dir():
        return
    marker = volume / _COPYING
    if os.path.lexists(marker):
        raise ValueError(
            "the image's files have only partly been copied into it. Empty the volume to copy them "
            f"again, or delete its file {_COPYING}."
        )
    if is_empty(volume) and os.access(volume, os.W_OK):
        marker.touch(exist_ok=False)
        _copy_into(volume, content)
        sync_file_system(volume)
        marker.unlink()


def _copy_into(volume: Path, content: Path) -> None:
    """Copy an image's folder into a mounted volume, or raise ValueError with the reason.

    Other containers may be using the volume, and could plant links to the host's files. The copier
    is safe from these, because it runs in a chroot.
    """
    command = copier_command({"root": str(volume), "binds": (), "read_only": False}, "write", "/")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        # If the copier fails, it closes the pipe and says why.
        with suppress(BrokenPipeError), tarfile.open(fileobj=process.stdin, mode="w|") as archive:
            archive.add(content, ".")
        _, error = process.communicate()
    if process.returncode:
        reason = error.decode(errors="replace")
        raise ValueError(f"copying the image's files failed ({reason}). Set volume-nocopy.")
