"""Pack local files while they are sent to a container or a volume."""

from __future__ import annotations

import os
import posixpath
import stat
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from swarm.client.client import Client, FilePlace

_CHUNK_BYTES = 1 << 20

# Each pair is a file's header in the archive, and its local path.
Members = Iterable[tuple[tarfile.TarInfo, str | Path]]

_TYPE_BY_FORMAT = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}


def walk_tree(top: Path, name: str = "") -> Iterator[tuple[str, str, os.stat_result]]:
    """Yield each file's path, its path if `top` were `name`, and its status.

    A folder comes before its content. Links aren't followed.
    """
    pending = [(str(top), name)]
    while pending:
        path, name = pending.pop()
        yield path, name, (status := os.lstat(path))
        if stat.S_ISDIR(status.st_mode):
            pending += ((entry.path, f"{name}/{entry.name}") for entry in os.scandir(path))


def describe_tree(
    top: Path, name: str, *, whole_seconds: bool = False
) -> Iterator[tuple[tarfile.TarInfo, str]]:
    """Yield the members of an archive that has `top` under this name. Sockets are left out.

    Without `whole_seconds`, each file needs a second header for the rest of its time.
    """
    # tarfile's `gettarinfo` would look up the names of each file's user and group.
    name_by_inode: dict[tuple[int, int], str] = {}
    for path, inside, status in walk_tree(top, name or "."):
        if (kind := _TYPE_BY_FORMAT.get(stat.S_IFMT(status.st_mode))) is None:
            continue
        member = tarfile.TarInfo(posixpath.normpath(inside).lstrip("/"))
        member.type, member.mode = kind, status.st_mode
        member.uid, member.gid = status.st_uid, status.st_gid
        member.mtime = status[stat.ST_MTIME] if whole_seconds else status.st_mtime
        if member.issym():
            member.linkname = os.readlink(path)
        elif member.isdev():
            member.devmajor, member.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
        elif member.isreg():
            first = member.name
            if status.st_nlink > 1:
                first = name_by_inode.setdefault((status.st_dev, status.st_ino), first)
            if first == member.name:
                member.size = status.st_size
            else:
                member.type, member.linkname = tarfile.LNKTYPE, first
        yield member, path


def send_archive(
    client: Client, place: FilePlace, folder: str, members: Members, *, keep_owner: bool = True
) -> None:
    """Copy files into a folder. Raise OSError, or EOFError if a file has shrunk."""
    # gRPC would only log an error of the iterator.
    errors: list[OSError | EOFError] = []

    def read_chunks() -> Iterator[bytes]:
        try:
            yield from _pack(members, keep_owner=keep_owner)
        except (OSError, EOFError) as error:
            errors.append(error)

    try:
        client.tasks.write_files(place, folder, read_chunks(), keep_owner=keep_owner)
    finally:
        if errors:
            raise errors[0]


def _pack(members: Members, *, keep_owner: bool) -> Iterator[bytes]:
    """Yield a tar archive in chunks."""
    parts, size = list[bytes](), 0
    try:
        for member, path in members:
            if not keep_owner:
                member.uid = member.gid = 0
            for data in _pack_member(member, path):
                parts.append(data)
                size += len(data)
                if size >= _CHUNK_BYTES:
                    yield b"".join(parts)
                    parts, size = [], 0
    except OSError:
        yield b"".join(parts)  # An unreadable file must not cut off the previous one.
        raise
    yield b"".join([*parts, bytes(2 * tarfile.BLOCKSIZE)])


def _pack_member(member: tarfile.TarInfo, path: str | Path) -> Iterator[bytes]:
    member.uname = member.gname = ""  # Only the numbers mean the same on the node.
    if not (left := member.size):
        yield member.tobuf()
        return
    # The file is opened first, so that an error leaves the archive whole up to here.
    with open(path, "rb", buffering=0) as file:
        yield member.tobuf()
        while left:
            if not (data := file.read(min(left, _CHUNK_BYTES))):
                raise EOFError
            left -= len(data)
            yield data
    yield bytes(-member.size % tarfile.BLOCKSIZE)
