"""A program that packs or unpacks a tar archive inside a container's file system, or a volume.

The container may be hostile and may change its files at any time. So the copier runs in a jail
(see jail.py), and the kernel resolves every path and symbolic link in the container's root. It
can't open device files, except on a file system that is mounted below the source of a bind mount.

Its one argument is a JSON object with these keys:

- `action`: "stat" prints a line of JSON about `path`. "read" prints an archive after that line.
  "write" unpacks the archive on stdin into the folder `path`. The other actions ignore `path`, and
  don't see the contents of mounts. "export" prints an archive of all files. "diff" prints the
  differences from the image as Docker's JSON, and "layer" prints them as a layer of an image.
- `layers`: the folders with the image's unpacked layers, lowest first.
- `root`, `read_only` and `binds`: the container's root and its [source, target, read_only] bind
  mounts. A source must not contain symbolic links. Without `root` and `volume`, the copier
  works on the machine's own files.
- `volume`: a folder that takes the place of the root. It must not contain symbolic links either.
- `keep_owner`: if true, a volume's files get the archive's owners and modes.
- `mounted_names`: the last parts of the paths that containers may have mounted from the volume.
"""

from __future__ import annotations

import ctypes
import importlib
import json
import os
import re
import signal
import stat
import sys
import tarfile
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, cast

from swarm.host.whole_files import Jail
from swarm.images.tar_streams import write_tar
from swarm.worker.drivers.monitored import unpacking
from swarm.worker.runtime import jail

_CLONE_NEWNS = 0x20000
_MNT_DETACH = 2
_MS_REMOUNT, _MS_BIND, _MS_REC, _MS_PRIVATE = 0x20, 0x1000, 0x4000, 0x40000
# A remount must pass these flags again to preserve them. They have the same values in statvfs(3)
# and mount(2).
_KEPT_FLAGS = os.ST_RDONLY | os.ST_NOSUID | os.ST_NOEXEC

# Docker's API uses these numbers for the kinds of change.
_CHANGED, _ADDED, _DELETED = 0, 1, 2
# The runtime creates these mount points in every container, so they don't count as changes.
_KERNEL_FOLDERS = ("/dev", "/proc", "/sys")
# This attribute holds a program's capabilities. Docker keeps no other attribute in a layer.
_CAPABILITY = "security.capability"

_libc = ctypes.CDLL(None, use_errno=True)


# tarfile imports these when it meets a compressed archive, which is too late.
for _decompressor in ("zlib", "bz2", "lzma"):
    with suppress(ImportError):
        importlib.import_module(_decompressor)


def main() -> None:
    job: dict[str, Any] = json.loads(sys.argv[1])
    if job["action"] in ("export", "diff", "layer"):
        _print_root(job)
        return
    capabilities = jail.WRITE_FILES if job["action"] == "write" else jail.READ_FILES
    opened = _prepare_writing(job) if job["action"] == "write" else None
    if job.get("root"):
        _enter_container(job["root"], job["binds"], capabilities, read_only=job["read_only"])
    elif job.get("volume"):
        _enter_volume(job["volume"], capabilities)
    else:
        jail.drop_capabilities(capabilities)
    if job["action"] == "write":
        unpacking.unpack(job, opened)
    else:
        _pack(job["path"], job.get("top_name", "."), stat_only=job["action"] == "stat")


def _prepare_writing(job: dict[str, Any]) -> Jail | None:
    """Open what `open_atomic` needs in the chroot, and leave stopping to the end of stdin."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    if not (job.get("root") or job.get("volume")):
        return None
    descriptors = spare = None
    with suppress(OSError):
        spare = os.fdopen(os.open("/var/tmp", os.O_TMPFILE | os.O_RDWR, 0o600), "w+b")  # noqa: S108
    _unshare_mounts()
    # A detached mount has no parent, so this descriptor doesn't lead out of the chroot.
    with suppress(ValueError):
        _mount("/proc/self/fd", "/proc", _MS_BIND)
        descriptors = os.open("/proc", os.O_PATH)
    if descriptors is not None:
        _check_call(_libc.umount2(b"/proc", _MNT_DETACH))
    return Jail(descriptors, spare)


def _enter_container(
    root: str, binds: list[list[Any]], capabilities: Collection[int], *, read_only: bool
) -> None:
    """Chroot into the container and recreate its bind mounts in a private mount namespace."""
    _unshare_mounts()
    # Keep /proc/self/fd as the working directory during the chroot. The bind sources opened below
    # then stay reachable, with their file descriptor numbers as relative paths.
    os.chdir("/proc/self/fd")
    _hide_proc([Path(source) for source, *_ in binds])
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
        inside = Path("/", target)
        _make_mount_point(inside, is_folder=stat.S_ISDIR(os.fstat(descriptor).st_mode))
        _mount(str(descriptor), str(inside), _MS_BIND | _MS_REC)
        _forbid_devices(str(inside), read_only=is_read_only)
        os.close(descriptor)
    _forbid_devices("/", read_only=read_only)


def _hide_proc(sources: list[Path]) -> None:
    """Mount an empty folder over each proc file system that the bind sources would expose.

    Links such as /proc/1/root lead out of the chroot. A container isn't allowed to follow them, but
    it could make the copier do so.
    """
    for line in Path("/proc/self/mounts").read_bytes().splitlines():
        _, escaped, kind, *_ = line.split(b" ")
        if kind != b"proc":
            continue
        # The kernel writes spaces and other special characters in paths as octal escapes.
        raw = re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), escaped)
        proc = Path(os.fsdecode(raw))
        is_exposed = any(proc.is_relative_to(one) or one.is_relative_to(proc) for one in sources)
        if is_exposed and proc.is_dir():
            _check_call(_libc.mount(b"tmpfs", raw, b"tmpfs", os.ST_RDONLY, None))


def _open_bind_source(source: str) -> int:
    """Return an O_PATH descriptor, or raise ValueError if the path contains a symbolic link.

    A container that mounts a parent of the source could replace any part of the path with a link to
    the host's files. So each part is opened relative to the previous one, and no link is followed.
    """
    descriptor = os.open("/", os.O_PATH)
    for part in Path(source).parts[1:]:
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


def _make_mount_point(path: Path, *, is_folder: bool) -> None:
    """Create a mount point that is missing because the container hasn't started yet."""
    if not path.exists():
        (path if is_folder else path.parent).mkdir(parents=True, exist_ok=True)
        if not is_folder:
            os.mknod(path.resolve(), stat.S_IFREG | 0o644)


def _forbid_devices(target: str, *, read_only: bool) -> None:
    flags = os.statvfs(target).f_flag & _KEPT_FLAGS | (os.ST_RDONLY if read_only else 0)
    _mount("", target, _MS_REMOUNT | _MS_BIND | os.ST_NODEV | flags)


def _mount(source: str, target: str, flags: int) -> None:
    _check_call(_libc.mount(os.fsencode(source), os.fsencode(target), None, flags, None))


def _check_call(result: int) -> None:
    if result != 0:
        why = os.strerror(ctypes.get_errno())
        raise ValueError(f"can't open the container's file system: {why}")


def _pack(path: str, top_name: str, *, stat_only: bool) -> None:
    found = os.lstat(path)
    last = path.rstrip("/").rpartition("/")[2]
    name = top_name if last in ("", "..") else last
    described = {
        "name": name,
        "size_bytes": found.st_size,
        "mode": found.st_mode,
        "modified_at_ns": max(found.st_mtime_ns, 0),
        "link_target": os.path.realpath(path) if stat.S_ISLNK(found.st_mode) else "",
    }
    sys.stdout.buffer.write(json.dumps(described).encode() + b"\n")
    if not stat_only:
        with write_tar(sys.stdout.buffer) as archive:
            archive.add(path, name)


class _ImageFile(NamedTuple):
    status: os.stat_result
    children: dict[str, _ImageFile]


def _print_root(job: dict[str, Any]) -> None:
    is_export = job["action"] == "export"
    image: dict[str, _ImageFile] = {}
    for layer in () if is_export else job["layers"]:
        _apply_layer(layer, image)
    _enter_container(job["root"], [], jail.READ_FILES, read_only=True)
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
