"""Moves the copier into the file system of a container or a volume."""

from __future__ import annotations

import ctypes
import os
import re
import stat
from collections.abc import Collection, Mapping
from contextlib import suppress

from swarm.worker.runtime import jail

# Importing `typing` would add about a tenth to the time of a short call.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_CLONE_NEWNS = 0x20000
_MNT_DETACH = 2
_MS_REMOUNT, _MS_BIND, _MS_REC, _MS_PRIVATE = 0x20, 0x1000, 0x4000, 0x40000
# A remount must pass these flags again to preserve them. They have the same values in statvfs(3)
# and mount(2).
_KEPT_FLAGS = os.ST_RDONLY | os.ST_NOSUID | os.ST_NOEXEC

_libc = ctypes.CDLL(None, use_errno=True)


def enter_files(job: Mapping[str, Any], capabilities: Collection[int]) -> None:
    """Make the job's files the root, and keep only the given capabilities."""
    if job.get("root"):
        enter_container(job["root"], job["binds"], capabilities, read_only=job["read_only"])
    elif job.get("volume"):
        _enter_volume(job["volume"], capabilities)
    else:
        jail.drop_capabilities(capabilities)


def open_own_descriptors() -> int | None:
    """Return a descriptor of /proc/self/fd that is safe to keep in the chroot, if possible."""
    descriptors = None
    _unshare_mounts()
    # A detached mount has no parent, so this descriptor doesn't lead out of the chroot.
    with suppress(ValueError):
        _mount("/proc/self/fd", "/proc", _MS_BIND)
        descriptors = os.open("/proc", os.O_PATH)
    if descriptors is not None:
        _check_call(_libc.umount2(b"/proc", _MNT_DETACH))
    return descriptors


def enter_container(
    root: str, binds: list[list[Any]], capabilities: Collection[int], *, read_only: bool
) -> None:
    """Chroot into the container and recreate its bind mounts in a private mount namespace."""
    _unshare_mounts()
    # Keep /proc/self/fd as the working directory during the chroot. The bind sources opened below
    # then stay reachable, with their file descriptor numbers as relative paths.
    os.chdir("/proc/self/fd")
    _hide_proc([source for source, *_ in binds])
    opened: list[tuple[int, str, bool]] = []
    for source, target, is_read_only in binds:
        with suppress(FileNotFoundError, NotADirectoryError):
            opened.append((_open_bind_source(source), target, is_read_only))
    jail.enter(root, capabilities, lambda: _mount_binds(opened, read_only=read_only))


def _enter_volume(folder: str, capabilities: Collection[int]) -> None:
    _unshare_mounts()
    # Only a mount can forbid devices. Any mount point will do, and every machine has /proc.
    descriptor = _open_bind_source(folder)
    _mount(f"/proc/self/fd/{descriptor}", "/proc", _MS_BIND | _MS_REC)
    os.close(descriptor)
    jail.enter("/proc", capabilities, lambda: _forbid_devices("/", read_only=False))


def _unshare_mounts() -> None:
    _check_call(_libc.unshare(_CLONE_NEWNS))
    _mount("", "/", _MS_REC | _MS_PRIVATE)


def _mount_binds(opened: list[tuple[int, str, bool]], *, read_only: bool) -> None:
    for descriptor, target, is_read_only in opened:
        inside = os.path.join("/", target)
        _make_mount_point(inside, is_folder=stat.S_ISDIR(os.fstat(descriptor).st_mode))
        _mount(str(descriptor), inside, _MS_BIND | _MS_REC)
        _forbid_devices(inside, read_only=is_read_only)
        os.close(descriptor)
    _forbid_devices("/", read_only=read_only)


def _hide_proc(sources: list[str]) -> None:
    """Mount an empty folder over each proc file system that the bind sources would expose.

    Links such as /proc/1/root lead out of the chroot. A container isn't allowed to follow them, but
    it could make the copier do so.
    """
    with open("/proc/self/mounts", "rb") as file:
        lines = file.read().splitlines()
    for line in lines:
        _, escaped, kind, *_ = line.split(b" ")
        if kind != b"proc":
            continue
        # The kernel writes spaces and other special characters in paths as octal escapes.
        raw = re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), escaped)
        proc = os.fsdecode(raw)
        is_exposed = any(_lie_on_one_path(proc, source) for source in sources)
        if is_exposed and os.path.isdir(proc):
            _check_call(_libc.mount(b"tmpfs", raw, b"tmpfs", os.ST_RDONLY, None))


def _lie_on_one_path(first: str, second: str) -> bool:
    """Return True if one of the paths is the other, or lies below it."""
    return all(a == b for a, b in zip(_split_path(first), _split_path(second), strict=False))


def _split_path(path: str) -> list[str]:
    return [part for part in path.split("/") if part not in ("", ".")]


def _open_bind_source(source: str) -> int:
    """Return an O_PATH descriptor, or raise ValueError if the path contains a symbolic link.

    A container that mounts a parent of the source could replace any part of the path with a link to
    the host's files. So each part is opened relative to the previous one, and no link is followed.
    """
    descriptor = os.open("/", os.O_PATH)
    for part in _split_path(source):
        parent = descriptor
        try:
            descriptor = os.open(part, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
        finally:
            os.close(parent)
        if stat.S_ISLNK(os.fstat(descriptor).st_mode):
            raise ValueError(
                f"a part of the mounted path {source} was replaced by a symbolic link. Remove the "
                "link on the container's node, then copy again."
            )
    return descriptor


def _make_mount_point(path: str, *, is_folder: bool) -> None:
    """Create a mount point that is missing because the container hasn't started yet."""
    if not os.path.exists(path):
        os.makedirs(path if is_folder else os.path.dirname(path.rstrip("/")), exist_ok=True)
        if not is_folder:
            os.mknod(os.path.realpath(path), stat.S_IFREG | 0o644)


def _forbid_devices(target: str, *, read_only: bool) -> None:
    flags = os.statvfs(target).f_flag & _KEPT_FLAGS | (os.ST_RDONLY if read_only else 0)
    _mount("", target, _MS_REMOUNT | _MS_BIND | os.ST_NODEV | flags)


def _mount(source: str, target: str, flags: int) -> None:
    _check_call(_libc.mount(os.fsencode(source), os.fsencode(target), None, flags, None))


def _check_call(result: int) -> None:
    if result != 0:
        why = os.strerror(ctypes.get_errno())
        raise ValueError(f"can't open the container's file system: {why}")
