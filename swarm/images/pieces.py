"""Split blobs into 1 MiB pieces, which nodes exchange and verify individually."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

from swarm.model.limits import PIECE_BYTES

DIGEST_BYTES = 32


class PieceHasher:
    """Computes the digests of a blob's pieces from parts of any size."""

    def __init__(self) -> None:
        self._digests: list[bytes] = []
        self._hash = hashlib.sha256()
        self._hashed_bytes = 0

    def update(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            if self._hashed_bytes == PIECE_BYTES:
                self._digests.append(self._hash.digest())
                self._hash, self._hashed_bytes = hashlib.sha256(), 0
            part = rest[: PIECE_BYTES - self._hashed_bytes]
            self._hash.update(part)
            self._hashed_bytes += len(part)
            rest = rest[len(part) :]

    def finish(self) -> bytes:
        """Return the concatenated SHA-256 digests. An empty blob has one piece."""
        return b"".join([*self._digests, self._hash.digest()])


def piece_list(blob: Path) -> bytes:
    """Return the concatenated SHA-256 digests of a blob's pieces."""
    pieces = PieceHasher()
    with blob.open("rb") as file:
        while data := file.read(PIECE_BYTES):
            pieces.update(data)
    return pieces.finish()


def list_digest(pieces: bytes) -> str:
    return f"sha256:{hashlib.sha256(pieces).hexdigest()}"


def is_piece(pieces: bytes, number: int, data: bytes) -> bool:
    """Return True if `data` matches the expected SHA-256 digest of piece `number`."""
    place = number * DIGEST_BYTES
    return hashlib.sha256(data).digest() == pieces[place : place + DIGEST_BYTES]


def read_piece(path: Path, number: int) -> bytes:
    with path.open("rb") as file:
        return os.pread(file.fileno(), PIECE_BYTES, number * PIECE_BYTES)


class PartialBlob:
    """A partly downloaded blob.

    Progress isn't stored separately. A resumed download finds the valid pieces by hashing the file.
    """

    def __init__(self, path: Path, size_bytes: int, pieces: bytes) -> None:
        self.path = path
        self.pieces = pieces
        self._size = size_bytes
        self.here: set[int] = set()

    def open(self) -> None:
        """Create the file, or find the valid pieces that an earlier download left in it."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        existed = self.path.exists()
        with self.path.open("ab") as file:
            file.truncate(self._size)
        if not existed:
            return
        for number in range(len(self.pieces) // DIGEST_BYTES):
            if self.is_valid(number, read_piece(self.path, number)):
                self.here.add(number)

    def is_valid(self, number: int, data: bytes) -> bool:
        return is_piece(self.pieces, number, data)

    def write(self, number: int, data: bytes) -> None:
        descriptor = os.open(self.path, os.O_WRONLY)
        try:
            written = 0
            # A nearly full disk causes a short write, and only the next write raises an error.
            while written < len(data):
                place = number * PIECE_BYTES + written
                written += os.pwrite(descriptor, data[written:], place)
        finally:
            os.close(descriptor)
        self.here.add(number)
