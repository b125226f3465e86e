"""Overlay mounts for container root file systems, and symlink-safe access to their files."""

from __future__ import annotations

import ctypes
import errno
import itertools
import os
import shutil
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

from swarm.host.trees import tree_bytes
from swarm.images.room import check_room
from swarm.worker.runtime.account_files import ACCOUNT_FILES, check_account_file
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.mounts import read_host_mounts

OPTIONS_BYTES_MAX = 4095  # The options of mount(2) must fit into one memory page.
MNT_DETACH = 2
MS_BIND = 0x1000
LINKS_MAX = 40
# Each link can add 2,000 parts to a path.
PATH_PARTS_MAX = 1000
READ_BYTES_MAX = 4 << 20

_libc = ctypes.CDLL(None, use_errno=True)


def mount_overlay(target: Path, layers: list[Path], upper: Path, work: Path) -> None:
    """Mount `layers` (lowest first) with `upper` as the writable layer, or raise RuntimeFailed."""
    # The kernel refuses a layer that is listed twice, as in an image with two empty layers. The
    # top copy hides all of a lower one, so only the top copy is mounted.
    lower = [str(layer) for layer in dict.fromkeys(reversed(layers))]
    writable = f"upperdir={upper},workdir={work}"
    with ExitStack() as opened:
        options = f"lowerdir={':'.join(lower)},{writable}"
        if len(os.fsencode(options)) > OPTIONS_BYTES_MAX:
            short = [_short_path(layer, opened) for layer in lower]
            options = f"lowerdir={':'.join(short)},{writable}"
        if len(os.fsencode(options)) > OPTIONS_BYTES_MAX:
            raise RuntimeRefused(f"the image has too many layers ({len(layers)})", "image")
        try:
            mount_file_system("overlay", target, "overlay", 0, options)
        except OSError as error:
            raise RuntimeFailed(f"cannot mount an overlay at {target}: {error.strerror}") from None


def _short_path(folder: str, opened: ExitStack) -> str:
    """Return a short path to the folder, which is valid until `opened` is closed."""
    try:
        descriptor = os.open(folder, os.O_PATH | os.O_DIRECTORY)
    except OSError as error:
        raise RuntimeFailed(f"cannot open the layer {folder}: {error.strerror}") from None
    opened.callback(os.close, descriptor)
    return f"/proc/self/fd/{descriptor}"


def bind_folder(source: Path, target: Path) -> None:
    """Bind-mount the folder `source` at `target`. Raise RuntimeFailed if the mount fails."""
    try:
        mount_file_system(str(source), target, "", MS_BIND, "")
    except OSError as error:
        raise RuntimeFailed(f"cannot mount {source}: {error.strerror}") from None


def mount_file_system(device: str, target: Path, kind: str, flags: int, options: str) -> None:
    """Call mount(2), and raise OSError if it fails."""
    names = map(os.fsencode, (device, target, kind))
    if _libc.mount(*names, ctypes.c_ulong(flags), os.fsencode(options)) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def unmount(target: Path) -> None:
    """Unmount everything at `target`, and do nothing if it isn't a mount point."""
    while _libc.umount2(os.fsencode(target), MNT_DETACH) == 0:
        pass


def unmount_below(folder: Path) -> None:
    """Unmount everything below the folder, deepest mount point first."""
    folder = folder.resolve()
    for path in sorted(read_host_mounts(), reverse=True):
        if folder in path.parents:
            unmount(path)


def resolve_inside(rootfs: Path, path: str) -> Path:
    """Resolve `path` inside `rootfs`, following symlinks as if `rootfs` were `/`.

    This is only safe while nothing modifies `rootfs`. Raise RuntimeRefused for a symlink loop.
    """
    waiting = [part for part in path.split("/") if part not in ("", ".")][::-1]
    there: list[str] = []
    links = parts = 0
    while waiting:
        part = waiting.pop()
        parts += 1
        if parts > PATH_PARTS_MAX:
            raise RuntimeRefused(f"{path[:100]}: the path in the image is too long", "image")
        if part == "..":
            there = there[:-1]
            continue
        candidate = rootfs.joinpath(*there, part)
        if not candidate.is_symlink():
            there.append(part)
            continue
        links += 1
        if links > LINKS_MAX:
            raise RuntimeRefused(f"{path}: too many symbolic links in the image", "image")
        target = str(candidate.readlink())
        there = [] if target.startswith("/") else there
        waiting += [step for step in target.split("/") if step not in ("", ".")][::-1]
    return rootfs.joinpath(*there)


def open_without_links(rootfs: Path, inside: Path, opened: ExitStack) -> Path:
    """Open a file or folder below `rootfs`, and return a path that refers to it while it is open.

    A running container could replace any part of `inside` with a link. Raise OSError if it has.
    """
    descriptor = None
    for part in (rootfs, *inside.parts):
        descriptor = os.open(part, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptor)
        opened.callback(os.close, descriptor)
        if stat.S_ISLNK(os.fstat(descriptor).st_mode):
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
    return Path(f"/proc/self/fd/{descriptor}")


def create_folder(path: Path) -> None:
    """Create a missing folder and its parents as Docker does, owned by root and readable by all."""
    for folder in reversed((path, *path.parents)):
        if not folder.exists():
            # Use file descriptors and O_NOFOLLOW, because a container that mounts a parent folder
            # could replace the new folder with a symlink before we change its mode and owner.
            with ExitStack() as opened, suppress(FileExistsError):
                parent = os.open(folder.parent, os.O_DIRECTORY)
                opened.callback(os.close, parent)
                os.mkdir(folder.name, dir_fd=parent)
                made = os.open(folder.name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                opened.callback(os.close, made)
                os.fchmod(made, 0o755)
                os.chown(made, 0, 0)


def read_inside(rootfs: Path, path: str) -> str:
    """Read a small text file from a container's rootfs, or return "" if it can't be read.

    A running container could replace the file with a FIFO or a device, so only a regular file is
    read.
    """
    try:
        with ExitStack() as opened:
            inside = resolve_inside(rootfs, path).relative_to(rootfs)
            pinned_file = open_without_links(rootfs, inside, opened)
            if not stat.S_ISREG(pinned_file.stat().st_mode):
                return ""
            with pinned_file.open("rb") as file:
                return file.read(READ_BYTES_MAX).decode(errors="replace")
    except OSError:
        return ""


def check_account_files(rootfs: Path) -> None:
    """Raise RuntimeRefused if runc would wait forever when it reads the users and groups."""
    for name in ACCOUNT_FILES:
        path = resolve_inside(rootfs, name)
        mode = path.lstat().st_mode if os.path.lexists(path) else 0
        check_account_file(name, f"/{path.relative_to(rootfs)}", mode)


def is_empty(folder: Path) -> bool:
    """Return True if the folder has no entries, without listing all of them."""
    with os.scandir(folder) as entries:
        return next(entries, None) is None


def copy_up(source: Path, volume: Path) -> None:
    """Copy an image directory into a new volume, preserving owners and permissions.

    Raise NoRoom before the disk is full, or RuntimeRefused if the directory is nested too deeply.
    """
    if not source.is_dir():
        return
    try:
        _copy_tree(source, volume)
    except RecursionError:
        raise RuntimeRefused("The folders in the image's VOLUME are too deep.", "image") from None


def _copy_tree(source: Path, volume: Path) -> None:
    # Each hard link becomes a file of its own, so the copy can be much larger than the image.
    check_room(volume, tree_bytes(source, count_links=True), "the volume")
    shutil.copytree(source, volume, symlinks=True, dirs_exist_ok=True, copy_function=_copy_file)
    for there in itertools.chain([source], source.rglob("*")):
        found = there.lstat()
        here = volume / there.relative_to(source)
        os.chown(here, found.st_uid, found.st_gid, follow_symlinks=False)
        if not there.is_symlink():
            here.chmod(stat.S_IMODE(found.st_mode))


def sync_file_system(folder: Path) -> None:
    """Flush the whole file system that contains the folder, or raise OSError.

    A new volume can have tens of thousands of files, and syncing them one by one takes minutes.
    """
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if _libc.syncfs(descriptor) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), str(folder))
    finally:
        os.close(descriptor)


def _copy_file(source: str, target: str) -> None:
    mode = Path(source).lstat().st_mode
    if stat.S_ISREG(mode):
        shutil.copy2(source, target)
    elif stat.S_ISFIFO(mode):
        os.mkfifo(target)
    else:
        os.mknod(target, mode, Path(source).lstat().st_rdev)
