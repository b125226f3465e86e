"""Pack local files while they are sent to a container or a volume."""

from __future__ import annotations

import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from swarm.client.client import Client, FilePlace

_CHUNK_BYTES = 1 << 20

# Each pair is a file's header in the archive, and its local path. A socket has no header.
Members = Iterable[tuple[tarfile.TarInfo | None, Path]]


def walk_tree(top: Path) -> Iterator[Path]:
    """Yield each folder before its content. Links aren't followed."""
    pending = [top]
    while pending:
        yield (path := pending.pop())
        if not path.is_symlink() and path.is_dir():
            pending += path.iterdir()


def send_archive(
    client: Client, place: FilePlace, folder: str, members: Members, *, keep_owner: bool = True
) -> None:
    """Copy files into a folder. Raise OSError, or EOFError if a file has shrunk."""
    # gRPC would only log an error of the iterator.
    errors: list[OSError | EOFError] = []

    def read_chunks() -> Iterator[bytes]:
        try:
            yield from _pack(members)
        except (OSError, EOFError) as error:
            errors.append(error)

    try:
        client.tasks.write_files(place, folder, read_chunks(), keep_owner=keep_owner)
    finally:
        if errors:
            raise errors[0]


def _pack(members: Members) -> Iterator[bytes]:
    """Yield a tar archive in chunks."""
    parts, size = list[bytes](), 0
    try:
        for member, path in members:
            for data in _pack_member(member, path) if member else ():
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
    # The file is opened first, because its header makes the node delete the old file.
    with path.open("rb") as file:
        yield member.tobuf()
        while left:
            if not (data := file.read(min(left, _CHUNK_BYTES))):
                raise EOFError
            left -= len(data)
            yield data
    yield bytes(-member.size % tarfile.BLOCKSIZE)
