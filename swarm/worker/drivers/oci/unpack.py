"""A helper that unpacks an image layer in a jail (see jail.py).

Its arguments are a folder, the bytes of disk space to keep free, and the expected digest. It reads
the layer from stdin. As in Docker, the chroot stops paths and links in the archive from escaping
the folder. Whiteouts are converted to the overlayfs format (kernel documentation, overlayfs).

It prints the digest of the uncompressed layer and the opaque folders, separated by null bytes. The
caller marks those folders, because that needs a capability with which we could leave the chroot.
"""

from __future__ import annotations

import errno
import os
import posixpath
import shutil
import stat
import sys
import tarfile
from collections.abc import Iterable
from typing import BinaryIO

from swarm.host.chunks import open_chunks
from swarm.images.bounded_tar import LayerTarFile
from swarm.images.compression import LayerReader
from swarm.images.tar_members import read_content, read_members
from swarm.images.tar_streams import read_plain_tar
from swarm.model.limits import reserved_inodes
from swarm.worker.runtime import jail

WHITEOUT = ".wh."
OPAQUE = ".wh..wh..opq"
XATTR = "SCHILY.xattr."
COPY_BYTES = 1024 * 1024
# Other attributes would let an image give orders to overlayfs or to a security module.
_ALLOWED_XATTRS = ("user.", "security.capability", "system.posix_acl_")
_OPAQUE_NAMES_BYTES_MAX = 16 << 20


class _Unpacker:
    """Unpacks a layer into the root folder, and keeps `reserve_bytes` of disk space free."""

    def __init__(self, reserve_bytes: int) -> None:
        self._reserve_bytes = reserve_bytes
        self._mtime_by_directory: dict[str, int] = {}
        self._last_parent = "/"
        self.opaque_names = bytearray()

    def unpack(self, source: BinaryIO, diff_id: str) -> str:
        """Return the digest of the layer's uncompressed contents."""
        hashed = LayerReader(source, diff_id)
        chunks = iter(lambda: hashed.read(COPY_BYTES), b"")
        tar = read_plain_tar(LayerTarFile, open_chunks(chunks))
        for member in read_members(tar):
            self._check_room(member.size)
            self._extract_member(tar, member)
        while hashed.read(COPY_BYTES):
            pass  # The digest also covers the padding after the end of the archive.
        for path, mtime in self._mtime_by_directory.items():
            if os.path.isdir(path):  # noqa: PTH112 - pathlib is slow to import
                os.utime(path, (mtime, mtime))
        return hashed.digest

    def _check_room(self, bytes_: int) -> None:
        disk = os.statvfs("/")
        lacks_inodes = disk.f_favail < reserved_inodes(disk.f_files)
        free_bytes = disk.f_bavail * disk.f_frsize
        if free_bytes < bytes_ + self._reserve_bytes or lacks_inodes:
            raise OSError(errno.ENOSPC, "this node's disk is full")

    def _extract_member(self, tar: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        path = _absolute_path(member.name)
        parent, name = posixpath.split(path)
        if not name:
            _set_metadata(path, member)
            return
        if parent != self._last_parent:
            os.makedirs(parent, 0o755, exist_ok=True)  # noqa: PTH103
            self._last_parent = parent
        if name == OPAQUE:
            self.opaque_names += b"\0" + os.fsencode(parent)
            if len(self.opaque_names) > _OPAQUE_NAMES_BYTES_MAX:
                raise ValueError("the layer replaces too many folders")
        elif name.startswith(WHITEOUT):
            hidden = posixpath.join(parent, name.removeprefix(WHITEOUT))
            _clear_path(hidden, keep_directory=False)
            os.mknod(hidden, stat.S_IFCHR, os.makedev(0, 0))
        elif member.isreg():
            self._write_file(read_content(tar, member), path, member)
        else:
            _clear_path(path, keep_directory=member.isdir())
            _create_entry(member, path)
            if not member.islnk():
                _set_metadata(path, member)
            if member.isdir():
                self._mtime_by_directory[path] = int(member.mtime)

    def _write_file(self, parts: Iterable[bytes], path: str, member: tarfile.TarInfo) -> None:
        descriptor = _create_file(path)
        try:
            for number, data in enumerate(parts):
                if number:
                    self._check_room(0)  # Other layers are unpacked at the same time.
                rest = memoryview(data)
                while rest:
                    rest = rest[os.write(descriptor, rest) :]
            _set_metadata(descriptor, member)
        finally:
            os.close(descriptor)


def _create_file(path: str) -> int:
    """Create an empty file in place of anything that has this path, and return its descriptor."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
    try:
        return os.open(path, flags, 0o600)
    except FileExistsError:
        _clear_path(path, keep_directory=False)
        return os.open(path, flags, 0o600)


def _absolute_path(name: str) -> str:
    return posixpath.normpath("/" + name.lstrip("/"))


def _clear_path(path: str, keep_directory: bool) -> None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISDIR(mode):
        os.unlink(path)  # noqa: PTH108
    elif not keep_directory:
        shutil.rmtree(path)


def _create_entry(member: tarfile.TarInfo, path: str) -> None:
    if member.isdir():
        if not os.path.isdir(path):  # noqa: PTH112
            os.mkdir(path)  # noqa: PTH102
    elif member.issym():
        os.symlink(member.linkname, path)  # noqa: PTH211
    elif member.islnk():
        try:
            os.link(_absolute_path(member.linkname), path, follow_symlinks=False)
        except FileNotFoundError:
            # Images share a layer's folder, whatever layers they have below it.
            raise ValueError(
                f"{member.name} is a hard link to {member.linkname}, which this layer lacks. "
                "Rebuild the image with both in one layer, or with a symbolic link."
            ) from None
    elif member.isfifo():
        os.mkfifo(path)
    elif member.ischr() or member.isblk():
        kind = stat.S_IFCHR if member.ischr() else stat.S_IFBLK
        os.mknod(path, kind, os.makedev(member.devmajor, member.devminor))
    else:
        raise ValueError(f"{member.name} has an unknown file type")


def _set_metadata(path: str | int, member: tarfile.TarInfo) -> None:
    """Set the owner, mode, extended attributes and modification time of a path or a descriptor.

    The mode is set after the owner, because chown clears the setuid bit.
    """
    os.chown(path, member.uid, member.gid, follow_symlinks=isinstance(path, int))
    if member.issym():
        os.utime(path, (member.mtime, member.mtime), follow_symlinks=False)
        return
    os.chmod(path, member.mode & 0o7777)  # noqa: PTH101
    for key, value in member.pax_headers.items():
        name = key.removeprefix(XATTR)
        if name != key and name.startswith(_ALLOWED_XATTRS):
            os.setxattr(path, name, value.encode("utf-8", "surrogateescape"))
    os.utime(path, (member.mtime, member.mtime))


def main() -> None:
    folder, reserve_bytes, diff_id = sys.argv[1:]
    jail.enter(folder, (*jail.WRITE_FILES, jail.CAP_SETFCAP))
    os.umask(0)
    unpacker = _Unpacker(int(reserve_bytes))
    digest = unpacker.unpack(sys.stdin.buffer, diff_id)
    sys.stdout.buffer.write(digest.encode() + unpacker.opaque_names)
