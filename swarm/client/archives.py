"""Pack local files while they are sent to a container or a volume."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

from swarm.client.client import Client, FilePlace

_CHUNK_BYTES = 1 << 20

# Each pair is a file's header in the archive, and its local path.
Members = Iterable[tuple[tarfile.TarInfo, Path]]


def walk_tree(top: Path) -> Iterator[Path]:
    """Yield each folder before its content. Links aren't followed."""
    pending = [top]
    while pending:
        yield (path := pending.pop())
        if path.is_dir() and not path.is_symlink():
            pending += path.iterdir()


def describe_tree(top: Path, name: str) -> Iterator[tuple[tarfile.TarInfo, Path]]:
    """Yield the members of an archive that has `top` under this name. Sockets are left out."""
    # Nothing is written to this archive. It builds the headers, and recognizes hard links.
    with tarfile.open(fileobj=io.BytesIO(), mode="w") as describer:
        for path in walk_tree(top):
            # `relative_to` would take as long as the rest of a small file's copy.
            inside = PurePosixPath(name, *path.parts[len(top.parts) :])
            if member := describer.gettarinfo(path, str(inside)):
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


def _pack_member(member: tarfile.TarInfo, path: Path) -> Iterator[bytes]:
    member.uname = member.gname = ""  # Only the numbers mean the same on the node.
    if not (left := member.size):
        yield member.tobuf()
        return
    # The file is opened first, so that an error leaves the archive whole up to here.
    with path.open("rb") as file:
        yield member.tobuf()
        while left:
            if not (data := file.read(min(left, _CHUNK_BYTES))):
                raise EOFError
            left -= len(data)
            yield data
    yield bytes(-member.size % tarfile.BLOCKSIZE)
