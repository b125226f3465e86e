"""The backup file format: a snapshot of the store and an image archive, under a passphrase.

A backup must be usable after the manager and its key are lost, so its key is derived from a
passphrase with scrypt (docs/design/raft.md).

A 48-byte header is followed by frames of kind, length and ciphertext. Each frame is authenticated
with the header and its position, and the last one is marked. Missing, reordered or foreign frames
are therefore detected. All calls block, and buffer about one chunk at a time.
"""

import hashlib
import os
import struct
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import IO

from google.protobuf.message import DecodeError

from swarm import api
from swarm.manager.core.store import Restoration, Store
from swarm.manager.core.store.objects import UnknownOperation
from swarm.security.encryption import Encrypter, key_id_of
from swarm.security.errors import SecurityError

PASSPHRASE_CHARACTERS_MIN = 12
_MAGIC = b"SWARMBAK"
_VERSION = 1
# The header holds the magic bytes, the format version, the scrypt parameters (log2(n), r, p), the
# key id and the salt.
_HEADER = struct.Struct("<8sBBBB4s16s")
_CHECK = struct.Struct("<I")
_HEADER_BYTES = 48
_FRAME = struct.Struct("<BI")
_PLACE = struct.Struct("<BQ")
_CHUNK_BYTES_MAX = 4 << 20
# These scrypt parameters follow OWASP. Trying one passphrase takes 128 MiB and about 0.5 s.
_SCRYPT = (17, 8, 1)
_SCRYPT_MAX = (19, 8, 4)
_HINT = "Nothing was changed. Use another backup."


class BackupError(Exception):
    """A backup can't be written or read. The message tells the user what to do."""


class _Kind(IntEnum):
    CHUNK = 1
    END = 2
    IMAGES = 3


@dataclass(frozen=True, slots=True)
class Backup:
    """A decoded backup: the store and the log position at which it was taken."""

    store: Store
    header: api.SnapshotHeader
    # The digest of the file's header, which has a random salt.
    id: str


def list_spellings(passphrase: str) -> tuple[str, str]:
    """Return the passphrases with which a backup may be encrypted, if the user gives this one.

    A stored passphrase may begin with the byte order mark of the file that it came from.
    """
    return passphrase, f"\ufeff{passphrase}"


def check_passphrase(passphrase: str) -> None:
    """Raise BackupError if the passphrase is too short."""
    if len(passphrase) < PASSPHRASE_CHARACTERS_MIN:
        raise BackupError(
            f"The password is too short ({len(passphrase)} characters). Use at least "
            f"{PASSPHRASE_CHARACTERS_MIN}."
        )


class BackupWriter:
    """Encrypts a backup. The file is `header`, followed by what the methods return, in order."""

    def __init__(self, passphrase: str) -> None:
        salt = os.urandom(16)
        key = _derive_key(passphrase, salt, *_SCRYPT)
        fields = _HEADER.pack(_MAGIC, _VERSION, *_SCRYPT, key_id_of(key), salt)
        self.header = (fields + _CHECK.pack(zlib.crc32(fields))).ljust(_HEADER_BYTES, b"\0")
        self._encrypter = Encrypter(key)
        self._number = 0

    def seal_store(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield a frame for each serialised piece of a store."""
        return (self._seal(_Kind.CHUNK, piece) for piece in pieces)

    def seal_images(self, data: bytes) -> bytes:
        """Return the frame for the next part of the image archive."""
        return self._seal(_Kind.IMAGES, data)

    def seal_end(self) -> bytes:
        return self._seal(_Kind.END, b"")

    def _seal(self, kind: _Kind, plaintext: bytes) -> bytes:
        self._number += 1
        sealed = self._encrypter.seal(plaintext, self.header + _PLACE.pack(kind, self._number))
        return _FRAME.pack(kind, len(sealed)) + sealed


class BackupReader:
    """Decrypts and verifies a backup that arrives in chunks of any size.

    The image archive is written to `images`. It can be trusted once `finish` has returned.
    """

    def __init__(self, passphrase: str, images: IO[bytes]) -> None:
        self._images = images
        self._passphrase = passphrase
        self._buffer = bytearray()
        self._offset = 0
        self._header = b""
        self._encrypter: Encrypter | None = None
        self._number = 0
        self._ended = False
        self._restoration = Restoration()

    def feed(self, data: bytes) -> None:
        """Decode the next chunk of the backup.

        Raise BackupError if it is corrupt or the passphrase is wrong.
        """
        self._buffer += data
        if self._encrypter is None:
            # The first few bytes are enough to reject a file that isn't a backup.
            if not _MAGIC.startswith(self._buffer[: len(_MAGIC)]):
                raise BackupError("This file is not a backup of a cluster.")
            if len(self._buffer) < _HEADER_BYTES:
                return
            self._encrypter = self._read_header(self._consume_bytes(_HEADER_BYTES))
        while self._read_frame(self._encrypter):
            pass

    def finish(self) -> Backup:
        """Return the decoded backup. Raise BackupError if it is incomplete."""
        if not self._ended:
            raise self._damage_error("it is incomplete", self._offset + len(self._buffer))
        store = self._restoration.finish()
        assert self._restoration.header is not None
        return Backup(store, self._restoration.header, hashlib.sha256(self._header).hexdigest())

    def _read_header(self, header: bytes) -> Encrypter:
        if header[8] != _VERSION:
            raise BackupError(
                f"A newer swarmd has made this backup (format {header[8]}, not {_VERSION}). "
                "Restore it with that version."
            )
        fields = header[: _HEADER.size]
        (check,) = _CHECK.unpack_from(header, _HEADER.size)
        _, _, *cost, key_id, salt = _HEADER.unpack(fields)
        if check != zlib.crc32(fields) or any(header[_HEADER.size + _CHECK.size :]):
            raise self._damage_error("its header is not valid", 0)
        if any(have > most for have, most in zip(cost, _SCRYPT_MAX, strict=True)):
            raise self._damage_error("its header is not valid", 0)
        for passphrase in list_spellings(self._passphrase):
            if key_id_of(key := _derive_key(passphrase, salt, *cost)) == key_id:
                self._header = header
                return Encrypter(key)
        raise BackupError("The password is wrong. Nothing was changed.")

    def _read_frame(self, encrypter: Encrypter) -> bool:
        """Decode the next frame. Return False if the buffer holds no complete frame."""
        if self._ended:
            if self._buffer:
                raise self._damage_error("there is more data after its end")
            return False
        if len(self._buffer) < _FRAME.size:
            return False
        kind, length = _FRAME.unpack_from(self._buffer)
        if kind not in tuple(_Kind) or length > _CHUNK_BYTES_MAX + Encrypter.overhead:
            raise self._damage_error("the header of a part is not valid")
        if len(self._buffer) < _FRAME.size + length:
            return False
        sealed = bytes(memoryview(self._buffer)[_FRAME.size : _FRAME.size + length])
        self._number += 1
        try:
            plaintext = encrypter.open(sealed, self._header + _PLACE.pack(kind, self._number))
        except SecurityError as error:
            raise self._damage_error(str(error)) from None
        if kind == _Kind.END:
            self._ended = True
        elif kind == _Kind.IMAGES:
            self._images.write(plaintext)
        else:
            self._restore_piece(plaintext)
        self._consume_bytes(_FRAME.size + length)
        return True

    def _restore_piece(self, plaintext: bytes) -> None:
        try:
            self._restoration.add(api.SnapshotPiece.FromString(plaintext))
        except UnknownOperation as error:
            raise BackupError(
                f"This backup can't be restored here. {error} Nothing was changed."
            ) from None
        except (DecodeError, ValueError) as error:
            raise self._damage_error(str(error)) from None

    def _consume_bytes(self, size: int) -> bytes:
        taken = bytes(memoryview(self._buffer)[:size])
        del self._buffer[:size]
        self._offset += size
        return taken

    def _damage_error(self, problem: str, offset: int | None = None) -> BackupError:
        place = self._offset if offset is None else offset
        return BackupError(f"The backup is damaged at byte {place}: {problem}. {_HINT}")


def _derive_key(passphrase: str, salt: bytes, log2_n: int, r: int, p: int) -> bytes:
    return hashlib.scrypt(
        passphrase.encode(), salt=salt, n=1 << log2_n, r=r, p=p, maxmem=1 << 30, dklen=32
    )
