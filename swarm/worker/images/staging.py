"""Splits an image archive into files while it arrives, so that its blobs are written only once."""

from __future__ import annotations

import ctypes
import hashlib
import os
import posixpath
import tarfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import BinaryIO, cast

from swarm.host.chunks import open_chunks
from swarm.images.bounded_tar import BoundedTarFile
from swarm.images.compression import open_decompressed
from swarm.images.layout import ImageDamaged, Layout
from swarm.images.pieces import PieceHasher
from swarm.images.room import DISK_FULL_HINT, NoRoom, check_more, is_disk_full, room_bytes
from swarm.images.tar_members import read_content, read_members
from swarm.images.tar_streams import read_plain_tar
from swarm.model.limits import IMAGE_BYTES_MAX

_WHAT = "the image archive"
_LINKS_MAX = 40  # The kernel follows as many.
_WRITEBACK_BYTES = 8 << 20  # The last fsync waits for about this much.
_SYNC_FILE_RANGE_WRITE = 2
_libc = ctypes.CDLL(None)


class ImageTarFile(BoundedTarFile):
    headers_bytes_left = 64 << 20  # The agent remembers all members. This is room for 100,000.


@dataclass(slots=True)
class _File:
    path: Path
    digest: str
    size: int
    pieces: bytes
    # Small files are synced only if they turn out to be blobs.
    is_synced: bool


class StagedArchive:
    """Writes the files of an archive to `folder`, which must be on the layout's file system.

    `free_up_to` gets the size of a file that doesn't fit. Raise NoRoom if it still doesn't, or the
    errors of tarfile and the decompressors. All methods block.
    """

    def __init__(
        self, chunks: Iterator[bytes], folder: Path, free_up_to: Callable[[int], None]
    ) -> None:
        # Maps a member's name to its file, or to the name that it links to.
        self._members: dict[str, _File | str | None] = {}
        source = open_chunks(chain([_read_head(chunks)], chunks))
        tar = read_plain_tar(ImageTarFile, open_decompressed(cast("BinaryIO", source)))
        for number, member in enumerate(read_members(tar)):
            name = posixpath.normpath(member.name)
            if member.issym() or member.islnk():
                start = posixpath.dirname(name) if member.issym() else ""
                target = posixpath.normpath(posixpath.join(start, member.linkname))
                # GNU tar stores a file that is listed twice as a hard link to itself.
                if not (member.islnk() and target == name):
                    self._members[name] = target
            elif member.isreg() or member.type not in tarfile.SUPPORTED_TYPES:
                if member.size > room_bytes(folder):
                    free_up_to(member.size)
                _check_room(folder, member.size)
                self._members[name] = _write_file(read_content(tar, member), folder / str(number))
            else:
                self._members[name] = None
        _discard_padding(chunks)

    def __contains__(self, name: str) -> bool:
        return posixpath.normpath(name) in self._members

    def open(self, name: str) -> BinaryIO:
        return self._find_file(name).path.open("rb")

    def store_blob(self, layout: Layout, name: str, expected: str = "") -> tuple[str, int]:
        """Move a file into the layout, and return its digest and size.

        Raise ImageDamaged if it is missing, or if `expected` is given and differs from its digest.
        """
        file = self._find_file(name)
        if expected and file.digest != expected:
            raise ImageDamaged(f"blob {expected} is damaged (its digest is {file.digest})")
        if file.path != layout.blob_path(file.digest):
            adopt = layout.adopt_synced if file.is_synced else layout.adopt_partial
            adopt(file.digest, file.path)
            layout.write_piece_list(file.digest, file.pieces)
            file.path = layout.blob_path(file.digest)
        return file.digest, file.size

    def _find_file(self, name: str) -> _File:
        found = posixpath.normpath(name)
        for _ in range(_LINKS_MAX):
            if found not in self._members:
                raise ImageDamaged(f"{name} is missing")
            member = self._members[found]
            if isinstance(member, _File):
                return member
            found = member or found
        raise ImageDamaged(f"{name} is not a file")


def _read_head(chunks: Iterator[bytes]) -> bytes:
    """Join the first chunks, until they are long enough to show the kind of compression."""
    head = b""
    for data in chunks:
        if len(head := head + data) >= tarfile.BLOCKSIZE:
            break
    return head


def _check_room(folder: Path, size_bytes: int) -> None:
    check_more(folder, size_bytes, _WHAT)
    if is_disk_full(folder):  # Empty files need only inodes.
        raise NoRoom(f"This node's disk has no room for {_WHAT}. {DISK_FULL_HINT}")


def _write_file(parts: Iterable[bytes], path: Path) -> _File:
    digest, pieces = hashlib.sha256(), PieceHasher()
    size = flushed = 0
    with path.open("xb") as file:
        path.chmod(0o600)
        for data in parts:
            check_more(path.parent, len(data), _WHAT)
            digest.update(data)
            pieces.update(data)
            size += file.write(data)
            if size - flushed >= _WRITEBACK_BYTES:
                _start_writeback(file.fileno(), flushed, size - flushed)
                flushed = size
        if flushed:
            file.flush()
            os.fsync(file.fileno())
    return _File(path, f"sha256:{digest.hexdigest()}", size, pieces.finish(), flushed > 0)


def _start_writeback(descriptor: int, start: int, size_bytes: int) -> None:
    """Let the disk work while the rest arrives. The later fsync reports any error."""
    place = map(ctypes.c_int64, (start, size_bytes))
    _libc.sync_file_range(descriptor, *place, _SYNC_FILE_RANGE_WRITE)


def _discard_padding(chunks: Iterable[bytes]) -> None:
    """Read the rest of an upload, because its sender waits until everything is sent."""
    size = 0
    for data in chunks:
        if (size := size + len(data)) > IMAGE_BYTES_MAX:
            raise ImageDamaged("it has too much data after its end")
