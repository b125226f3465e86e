"""Stream a local tree of any size into a container, with its owners, modes, links and times."""

from __future__ import annotations

import io
import os
import tarfile
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

from swarm.client import Client, SwarmError
from swarm.compose.disk import SUDO_HINT

_CHUNK_BYTES = 256 << 10
# A node keeps an archive's headers in memory, so a large tree takes several archives.
_ARCHIVE_MEMBERS_MAX = 20_000


def send_tree(
    client: Client, task_id: str, source: str, target: str, *, only_folders: bool = False
) -> None:
    """Copy a file or folder to the absolute path `target`. A missing source is left out.

    Raise SwarmError if a file can't be read, or if the tree changes during the copy.
    """
    top = Path(source).resolve()
    if not top.exists():
        return
    # Nothing is written to this archive. It builds the headers, and recognizes hard links.
    with tarfile.open(fileobj=io.BytesIO(), mode="w") as describer:
        try:
            before = stamp_tree(source)
            paths = (path for path in _walk(top) if not only_folders or path.is_dir())
            while batch := list(islice(paths, _ARCHIVE_MEMBERS_MAX)):
                names = (str(Path(target.lstrip("/"), path.relative_to(top))) for path in batch)
                members = map(describer.gettarinfo, batch, names)
                _send_archive(client, task_id, _pack(zip(members, batch, strict=True)))
            has_changed = stamp_tree(source) != before
        except PermissionError as error:
            raise SwarmError(f"Can't read {error.filename}. {SUDO_HINT}") from None
        except (FileNotFoundError, EOFError):
            has_changed = True
        except OSError as error:
            raise SwarmError(f"Can't read {error.filename or top}: {error.strerror}") from None
    if has_changed:
        raise SwarmError(
            f"{source} has changed while it was copied. Stop the program that writes to it, and "
            "run the command again."
        )


def send_marker(client: Client, task_id: str, name: str) -> None:
    """Create an empty file in the container's root folder."""
    client.tasks.write_files(task_id, "/", _pack([(tarfile.TarInfo(name), Path(os.devnull))]))


def stamp_tree(source: str) -> str:
    """Return a short text that changes with any file at or below a path. Raise OSError."""
    top = Path(source).resolve()
    paths = _walk(top) if top.exists() else ()
    # A new, renamed or deleted file changes its folder's time too.
    return f"{sum(path.lstat().st_ctime_ns for path in paths) % 2**64:x}"


def _walk(top: Path) -> Iterator[Path]:
    """Yield each folder before its content. Links aren't followed."""
    pending = [top]
    while pending:
        yield (path := pending.pop())
        if path.is_dir() and not path.is_symlink():
            pending += path.iterdir()


def _send_archive(client: Client, task_id: str, chunks: Iterator[bytes]) -> None:
    """Send the chunks, and raise the error of reading them, which gRPC would only log."""
    errors: list[OSError | EOFError] = []

    def read_chunks() -> Iterator[bytes]:
        try:
            yield from chunks
        except (OSError, EOFError) as error:
            errors.append(error)

    try:
        client.tasks.write_files(task_id, "/", read_chunks())
    finally:
        if errors:
            raise errors[0]


def _pack(members: Iterable[tuple[tarfile.TarInfo | None, Path]]) -> Iterator[bytes]:
    """Yield a tar archive in chunks. A socket has no description, and is left out."""
    chunk = bytearray()
    for member, path in members:
        for data in _pack_member(member, path) if member else ():
            chunk += data
            if len(chunk) >= _CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
    yield bytes(chunk + bytes(2 * tarfile.BLOCKSIZE))


def _pack_member(member: tarfile.TarInfo, path: Path) -> Iterator[bytes]:
    member.uname = member.gname = ""  # Only the numbers mean the same on the node.
    yield member.tobuf()
    if left := member.size:
        with path.open("rb") as file:
            while left:
                if not (data := file.read(min(left, _CHUNK_BYTES))):
                    raise EOFError
                left -= len(data)
                yield data
        yield bytes(-member.size % tarfile.BLOCKSIZE)
