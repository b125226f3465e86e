"""A standalone script that unpacks an image layer inside a chroot.

`python -I -S unpack.py DIRECTORY BYTES < layer` keeps BYTES of disk space free and prints the
SHA-256 of the uncompressed layer. As in Docker, the chroot stops paths and links in the archive
from escaping the directory. Whiteouts are converted to the overlayfs format (kernel documentation,
filesystems/overlayfs).
"""

from __future__ import annotations

import bz2
import errno
import gzip
import hashlib
import lzma
import os
import posixpath
import shutil
import stat
import sys
import tarfile
from typing import BinaryIO, NoReturn, cast

WHITEOUT = ".wh."
OPAQUE = ".wh..wh..opq"
XATTR = "SCHILY.xattr."
COPY_BYTES = 1024 * 1024
# A separate exit code lets the caller tell a full disk from a damaged layer.
NO_ROOM = 3


class HashingReader:
    """A file wrapper that computes the SHA-256 of everything that is read through it."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self.digest = hashlib.sha256()

    def read(self, size: int = -1) -> bytes:
        data = self._source.read(size)
        self.digest.update(data)
        return data


def open_decompressed(source: BinaryIO) -> BinaryIO:
    """Detect the compression from the first bytes, and return a decompressing reader.

    Raise ValueError for zstd, which isn't supported.
    """
    head = source.peek(6)[:6]  # type: ignore[attr-defined] # pyright: ignore
    if head.startswith(b"\x1f\x8b"):
        return cast("BinaryIO", gzip.GzipFile(fileobj=source))
    if head.startswith(b"BZh"):
        return cast("BinaryIO", bz2.BZ2File(source))
    if head.startswith(b"\xfd7zXZ\x00"):
        return cast("BinaryIO", lzma.LZMAFile(source))
    if head.startswith(b"\x28\xb5\x2f\xfd"):
        raise ValueError("the layer is compressed with zstd, which is not supported yet")
    return source


def unpack(source: BinaryIO, root: str, reserve_bytes: int = 0) -> str:
    """Unpack a layer into `root`, and return the SHA-256 of its uncompressed contents.

    Raise OSError if less than `reserve_bytes` of disk space would remain.
    """
    hashed = HashingReader(open_decompressed(source))
    directories: list[tuple[str, int]] = []
    with tarfile.open(fileobj=cast("BinaryIO", hashed), mode="r|") as tar:
        for member in tar:
            _check_room(root, member.size + reserve_bytes)
            _extract_member(tar, member, root, directories)
    while hashed.read(COPY_BYTES):
        pass  # The digest also covers the padding after the end of the archive.
    for path, mtime in reversed(directories):
        os.utime(path, (mtime, mtime))
    return hashed.digest.hexdigest()


def _check_room(root: str, bytes_: int) -> None:
    disk = os.statvfs(root)
    if disk.f_bavail * disk.f_frsize < bytes_:
        raise OSError(errno.ENOSPC, "this node's disk is full")


def _extract_member(
    tar: tarfile.TarFile, member: tarfile.TarInfo, root: str, directories: list[tuple[str, int]]
) -> None:
    path = _path_inside(root, member.name)
    parent, name = posixpath.split(path)
    if path == posixpath.normpath(root):
        _set_metadata(path, member)
        return
    os.makedirs(parent, 0o755, exist_ok=True)  # noqa: PTH103 - pathlib is slow to import
    if name == OPAQUE:
        os.setxattr(parent, "trusted.overlay.opaque", b"y")
        return
    if name.startswith(WHITEOUT):
        hidden = posixpath.join(parent, name.removeprefix(WHITEOUT))
        _clear_path(hidden, keep_directory=False)
        os.mknod(hidden, stat.S_IFCHR, os.makedev(0, 0))
        return
    _clear_path(path, keep_directory=member.isdir())
    _create_file(tar, member, path, root)
    if not member.islnk():
        _set_metadata(path, member)
    if member.isdir():
        directories.append((path, int(member.mtime)))


def _path_inside(root: str, name: str) -> str:
    """Map an archive member's name to a path below `root`, even if the name contains `..`."""
    return posixpath.normpath(root + "/" + posixpath.normpath("/" + name).lstrip("/"))


def _clear_path(path: str, keep_directory: bool) -> None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISDIR(mode):
        os.unlink(path)  # noqa: PTH108
    elif not keep_directory:
        shutil.rmtree(path)


def _create_file(tar: tarfile.TarFile, member: tarfile.TarInfo, path: str, root: str) -> None:
    if member.isdir():
        if not os.path.isdir(path):  # noqa: PTH112
            os.mkdir(path)  # noqa: PTH102
    elif member.isreg():
        content = tar.extractfile(member)
        assert content is not None
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
        with os.fdopen(os.open(path, flags, 0o600), "wb") as file:
            shutil.copyfileobj(content, file, COPY_BYTES)
    elif member.issym():
        os.symlink(member.linkname, path)  # noqa: PTH211
    elif member.islnk():
        os.link(_path_inside(root, member.linkname), path, follow_symlinks=False)
    elif member.isfifo():
        os.mkfifo(path)
    elif member.ischr() or member.isblk():
        kind = stat.S_IFCHR if member.ischr() else stat.S_IFBLK
        os.mknod(path, kind, os.makedev(member.devmajor, member.devminor))
    else:
        raise ValueError(f"{member.name} has an unknown file type")


def _set_metadata(path: str, member: tarfile.TarInfo) -> None:
    """Set a file's owner, mode, extended attributes and modification time.

    The mode is set after the owner, because chown clears the setuid bit.
    """
    os.chown(path, member.uid, member.gid, follow_symlinks=False)
    if member.issym():
        return
    os.chmod(path, member.mode & 0o7777)  # noqa: PTH101
    for key, value in member.pax_headers.items():
        if key.startswith(XATTR):
            os.setxattr(path, key.removeprefix(XATTR), value.encode("utf-8", "surrogateescape"))
    os.utime(path, (member.mtime, member.mtime))


def main() -> None:
    # Inside the chroot, an import would run the layer's own files as root. So load the codecs now,
    # and forbid all later imports.
    "".encode("idna").decode("utf-8", "surrogateescape")
    sys.meta_path.clear()
    os.chroot(sys.argv[1])
    os.chdir("/")
    os.umask(0)
    try:
        print(unpack(sys.stdin.buffer, "/", int(sys.argv[2])))  # noqa: T201
    except OSError as error:
        if error.errno == errno.ENOSPC:
            _exit_with(str(error.strerror), NO_ROOM)
        _exit_with(str(error))
    except (ValueError, EOFError, tarfile.TarError, lzma.LZMAError) as error:
        _exit_with(str(error))


def _exit_with(why: str, status: int = 1) -> NoReturn:
    print(" ".join(why.split()), file=sys.stderr)  # noqa: T201
    sys.exit(status)


if __name__ == "__main__":
    main()
