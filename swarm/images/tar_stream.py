"""Reads an untrusted tar archive in one pass. The jailed unpacker uses this, so it imports little.

tarfile's own mode for streams copies each byte several times, in small blocks.
"""

from __future__ import annotations

import tarfile
from collections.abc import Callable, Iterator
from typing import IO, cast

from swarm.images.bounded_tar import BoundedTarFile

_READ_BYTES = 1 << 20


class TarStream:
    """The archive that `read` returns. Its methods raise TarError if it is damaged."""

    def __init__(
        self, read: Callable[[int], bytes], kind: type[BoundedTarFile] = BoundedTarFile
    ) -> None:
        self._file = _ForwardFile(read)
        self._tar = kind(fileobj=cast("IO[bytes]", self._file))

    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        while (member := self._tar.next()) is not None:
            self._tar.members.clear()  # pyright: ignore - tarfile would remember every member
            yield member

    def read_content(self, member: tarfile.TarInfo) -> Iterator[bytes | memoryview]:
        """Yield the content of the current member in parts of at most 1 MiB."""
        if member.issparse():
            content = cast("IO[bytes]", self._tar.extractfile(member))
            yield from iter(lambda: content.read(_READ_BYTES), b"")
            return
        yield from self._file.read_parts(member.size)
        if self._file.tell() != member.offset_data + member.size:
            raise tarfile.ReadError("unexpected end of data")


class _ForwardFile:
    """Has as much of a file's interface as tarfile needs, and seeks only forward."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read = read
        self._unread = memoryview(b"")
        self._position = 0

    def read_parts(self, size: int) -> Iterator[memoryview]:
        """Yield the next `size` bytes without copying them, or fewer if the stream ends."""
        while size > 0 and (unread := self._unread or memoryview(self._read(_READ_BYTES))):
            part, self._unread = unread[:size], unread[size:]
            self._position += len(part)
            size -= len(part)
            yield part

    def read(self, size: int) -> bytes:
        return b"".join(self.read_parts(size))

    def tell(self) -> int:
        return self._position

    def seekable(self) -> bool:
        return True

    def seek(self, position: int) -> None:
        if position < self._position:
            raise tarfile.StreamError("a member overlaps an earlier one")
        for _ in self.read_parts(position - self._position):
            pass
