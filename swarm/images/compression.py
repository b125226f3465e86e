"""Decompresses layers and archives. The jailed unpacker uses this too, so it imports little."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import lzma
import sys
import zlib
from tarfile import BLOCKSIZE, RECORDSIZE
from typing import BinaryIO, cast

from swarm.model.limits import IMAGE_BYTES_MAX

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd  # pyright: ignore[reportMissingModuleSource]

GZIP_MAGIC = b"\x1f\x8b"
# Reading a damaged stream raises one of these, or an OSError.
DAMAGED_STREAM = (EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError)


def open_decompressed(source: BinaryIO) -> BinaryIO:
    """Detect the compression from the first bytes, and return a decompressing reader.

    zstd refuses frames that need more than 128 MiB of memory.
    """
    head = cast("bytes", source.peek(6)[:6])  # type: ignore[attr-defined] # pyright: ignore
    if head.startswith(GZIP_MAGIC):
        return cast("BinaryIO", gzip.GzipFile(fileobj=source))
    if head.startswith(b"BZh"):
        return cast("BinaryIO", bz2.BZ2File(source))
    if head.startswith(b"\xfd7zXZ\x00"):
        return cast("BinaryIO", lzma.LZMAFile(source))
    # A zstd stream may start with a skippable frame (RFC 8878, section 3.1.2).
    if head.startswith(b"\x28\xb5\x2f\xfd") or (head[1:4] == b"\x2a\x4d\x18" and head[0] >> 4 == 5):
        return cast("BinaryIO", zstd.ZstdFile(source))
    return source


class LayerReader:
    """Reads a layer's uncompressed contents, and computes their digest.

    Older versions of Podman and skopeo drop a tar archive's last zeros when they compress it with
    zstd:chunked. The reader adds zeros if the layer then has the digest `diff_id`.
    """

    def __init__(self, source: BinaryIO, diff_id: str) -> None:
        self._source = open_decompressed(source)
        self._diff_id = diff_id
        self._bytes_left = IMAGE_BYTES_MAX
        self._hash = hashlib.sha256()

    @property
    def digest(self) -> str:
        return f"sha256:{self._hash.hexdigest()}"

    def read(self, size: int = -1) -> bytes:
        """Return up to `size` bytes, or the missing zeros. Raise ValueError for a huge layer."""
        data = self._source.read(size) or self._missing_zeros()
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            raise ValueError("the layer is too large")
        self._hash.update(data)
        return data

    def _missing_zeros(self) -> bytes:
        padded = self._hash.copy()
        for count in range(0, RECORDSIZE, BLOCKSIZE):
            if f"sha256:{padded.hexdigest()}" == self._diff_id:
                return bytes(count)
            padded.update(bytes(BLOCKSIZE))
        return b""
