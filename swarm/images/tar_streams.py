"""Lets tarfile use a pipe as if it were a file.

tarfile's own modes for pipes, such as "r|", copy their whole buffer for each header and each read.
"""

from __future__ import annotations

import io
import tarfile
from typing import IO, Any, TypeVar, cast

# A chunk of this size stays in the CPU's cache between its read and its write.
COPY_BYTES = 256 << 10
# A header of the formats ustar, GNU and PAX has this word at this offset.
_MAGIC, _MAGIC_OFFSET = b"ustar", 257

_Archive = TypeVar("_Archive", bound=tarfile.TarFile)


def is_plain_tar(beginning: bytes) -> bool:
    return beginning.startswith(_MAGIC, _MAGIC_OFFSET)


def describe_unreadable(error: tarfile.ReadError) -> str:
    """Return the reason for a user who has sent something else than a whole archive."""
    return f"the input is cut off, or is no tar archive ({error})"


def read_tar(kind: type[_Archive], source: io.BufferedReader[Any]) -> _Archive:
    """Open an archive, which may be compressed, to read its members in order."""
    if is_plain_tar(source.peek(tarfile.BLOCKSIZE)):
        return read_plain_tar(kind, source)
    return kind.open(fileobj=source, mode="r|*", bufsize=64 << 10)


def read_plain_tar(kind: type[_Archive], source: IO[bytes]) -> _Archive:
    return kind(fileobj=cast("IO[bytes]", _ForwardFile(source)))


def write_tar(target: IO[bytes]) -> tarfile.TarFile:
    forward = cast("IO[bytes]", _ForwardFile(target))
    return tarfile.TarFile(fileobj=forward, mode="w", copybufsize=COPY_BYTES)


class _ForwardFile:
    """Counts the bytes that pass, and seeks by reading."""

    def __init__(self, file: Any) -> None:
        self._file = file
        self._position = 0

    def tell(self) -> int:
        return self._position

    def read(self, size: int) -> bytes:
        data = self._file.read(size)
        self._position += len(data)
        return data

    def write(self, data: bytes) -> None:
        self._file.write(data)
        self._position += len(data)

    def seekable(self) -> bool:
        return True

    def seek(self, position: int) -> None:
        if position < self._position:
            raise tarfile.StreamError("seeking backwards is not allowed")
        while position > self._position and self.read(min(position - self._position, COPY_BYTES)):
            pass
