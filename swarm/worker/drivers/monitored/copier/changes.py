"""The copier's actions "export", "diff" and "layer"."""

from __future__ import annotations

import json
import os
import stat
import sys
import tarfile
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, cast

from swarm.images.tar_streams import write_tar
from swarm.worker.drivers.monitored.copier.file_system import enter_container
from swarm.worker.runtime import jail

# Docker's API uses these numbers for the kinds of change.
_CHANGED, _ADDED, _DELETED = 0, 1, 2
# The runtime creates these mount points in every container, so they don't count as changes.
_KERNEL_FOLDERS = ("/dev", "/proc", "/sys")
# This attribute holds a program's capabilities. Docker keeps no other attribute in a layer.
_CAPABILITY = "security.capability"


class _ImageFile(NamedTuple):
    status: os.stat_result
    children: dict[str, _ImageFile]


def main() -> None:
    job: dict[str, Any] = json.loads(sys.argv[1])
    is_export = job["action"] == "export"
    image: dict[str, _ImageFile] = {}
    for layer in () if is_export else job["layers"]:
        _apply_layer(layer, image)
    enter_container(job["root"], [], jail.READ_FILES, read_only=True)
    # The mount point of a file, such as a secret, is an empty file that the runtime has created.
    targets = (os.path.realpath(target) for _, target, _ in job["binds"])
    hidden = {target for target in targets if Path(target).is_file()}
    if is_export:
        _pack_changes(one for one in _find_changes("/", {}, ()) if one[0] not in hidden)
        return
    changes = _find_changes("/", image, {*hidden, *_KERNEL_FOLDERS})
    if job["action"] == "diff":
        json.dump([{"Path": path, "Kind": kind} for path, kind in changes], sys.stdout)
    else:
        _pack_changes(changes)


def _apply_layer(folder: str, image: dict[str, _ImageFile]) -> None:
    """Add the files of an unpacked layer to `image`, and remove those that it hides."""
    if "trusted.overlay.opaque" in os.listxattr(folder):
        image.clear()
    for entry in list(os.scandir(folder)):
        status, lower = entry.stat(follow_symlinks=False), image.pop(entry.name, None)
        if stat.S_ISDIR(status.st_mode):
            image[entry.name] = _ImageFile(status, lower.children if lower else {})
            _apply_layer(entry.path, image[entry.name].children)
        elif not stat.S_ISCHR(status.st_mode) or status.st_rdev:  # Device 0:0 marks a deletion.
            image[entry.name] = _ImageFile(status, {})


def _find_changes(
    folder: str, image: dict[str, _ImageFile], hidden: Collection[str]
) -> Iterator[tuple[str, int]]:
    """Yield the path and the kind of each change below `folder`, parents first.

    `image` holds the image's files in this folder. The paths in `hidden` never count as added.
    """
    try:
        names = {path.name for path in Path(folder).iterdir()}
    except (FileNotFoundError, NotADirectoryError):  # The container has just removed the folder.
        return
    for name in sorted(names | image.keys()):
        path, old = f"{folder.rstrip('/')}/{name}", image.get(name)
        try:
            status = os.lstat(path)
        except (FileNotFoundError, NotADirectoryError):
            yield from [(path, _DELETED)] if old else ()
            continue
        if old is None and path in hidden:
            continue
        is_folder = stat.S_ISDIR(status.st_mode)
        below = list(_find_changes(path, old.children if old else {}, hidden)) if is_folder else []
        has_mount_point = is_folder and any(one.startswith(f"{path}/") for one in hidden)
        if below or _has_changed(old, status, has_mount_point=has_mount_point):
            yield path, _CHANGED if old else _ADDED
            yield from below


def _has_changed(old: _ImageFile | None, new: os.stat_result, *, has_mount_point: bool) -> bool:
    """Compare a file with the image's. A folder doesn't change by getting a mount point."""
    if old is None:
        return not has_mount_point
    fields = ["st_mode", "st_uid", "st_gid"]
    if not has_mount_point:
        fields += ["st_size", "st_mtime_ns", "st_ctime_ns"]
    return any(getattr(old.status, field) != getattr(new, field) for field in fields)


def _pack_changes(changes: Iterable[tuple[str, int]]) -> None:
    with write_tar(sys.stdout.buffer) as archive:
        for path, kind in changes:
            if kind == _DELETED:
                folder, _, name = path.rpartition("/")
                archive.addfile(tarfile.TarInfo(f"{folder}/.wh.{name}".lstrip("/")))
            else:
                with suppress(FileNotFoundError):  # The container has just removed the file.
                    _pack_file(archive, path)


def _pack_file(archive: tarfile.TarFile, path: str) -> None:
    member = cast("tarfile.TarInfo | None", archive.gettarinfo(path))
    if member is None:  # An archive can't hold a socket.
        return
    member.mtime = int(member.mtime)
    if not member.isreg():
        archive.addfile(member)
        return
    # O_NONBLOCK keeps us from waiting forever if the container has swapped in a FIFO.
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        with suppress(OSError):
            value = os.getxattr(file.fileno(), _CAPABILITY).decode(errors="surrogateescape")
            member.pax_headers = {f"SCHILY.xattr.{_CAPABILITY}": value}
        archive.addfile(member, _PaddedFile(file))


class _PaddedFile(NamedTuple):
    """Reads zeros past the end of a file, because a running container may shorten it."""

    file: BinaryIO

    def read(self, size: int = 0, /) -> bytes:
        return (self.file.read(size) or b"").ljust(size, b"\0")
