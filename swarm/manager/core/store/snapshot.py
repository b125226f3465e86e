"""The store at one index, to be written in pieces between other work, and read back."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.store.objects import TABLES, StoreObject, kind_of
from swarm.manager.core.store.verdicts import Remembered

FORMAT = 1
# What this version knows; a cluster at a higher level needs a newer swarmd.
FEATURE_LEVEL = 1
# What is read back in one go, between other work: some hundred rows.
PIECE_BYTES_MAX = 64 << 10


@dataclass(frozen=True, slots=True)
class StoreImage:
    """A shallow copy: rows are never mutated, so it stays as it was."""

    header: api.SnapshotHeader
    rows: Sequence[Sequence[StoreObject]]
    verdicts: Sequence[Remembered]

    def pieces(self) -> Iterator[api.SnapshotPiece]:
        """The header, then objects, then verdicts; each piece is at most 64 KiB unless one
        object alone is larger."""
        return (api.SnapshotPiece.FromString(piece) for piece in self.serialised())

    def serialised(self) -> Iterator[bytes]:
        """The pieces as they are written and sent."""
        yield api.SnapshotPiece(header=self.header).SerializeToString()
        yield from _pack_pieces(self._encode_rows())
        yield from _pack_pieces(
            _encode_field(_VERDICTS, verdict.written) for verdict in self.verdicts
        )

    def _encode_rows(self) -> Iterator[bytes]:
        """Each row as an element of SnapshotPiece.objects.

        Put together by hand, as protobuf's wire format is: a message is its fields one after the
        other, a field its number, its length and its bytes. Rows that are copied into an Object
        and a SnapshotPiece first take three times as long.
        """
        for table, rows in zip(TABLES, self.rows, strict=True):
            kind = _field_tag(api.Object, kind_of(table))
            for obj in rows:
                yield _encode_field(_OBJECTS, _encode_field(kind, obj.SerializeToString()))


def _pack_pieces(elements: Iterable[bytes]) -> Iterator[bytes]:
    """Elements together in pieces."""
    piece: list[bytes] = []
    size = 0
    for element in elements:
        if size and size + len(element) > PIECE_BYTES_MAX:
            yield b"".join(piece)
            piece, size = [], 0
        piece.append(element)
        size += len(element)
    if size:
        yield b"".join(piece)


def _encode_field(tag: bytes, content: bytes) -> bytes:
    return b"".join((tag, _encode_varint(len(content)), content))


def _field_tag(message: type[Message], field: str) -> bytes:
    """Of a field that has a length."""
    return _encode_varint(message.DESCRIPTOR.fields_by_name[field].number << 3 | _HAS_LENGTH)


def _encode_varint(number: int) -> bytes:
    if number < 0x80:
        return bytes((number,))
    if number < 0x4000:
        return bytes((number & 0x7F | 0x80, number >> 7))
    return bytes((number & 0x7F | 0x80,)) + _encode_varint(number >> 7)


_HAS_LENGTH = 2
_OBJECTS = _field_tag(api.SnapshotPiece, "objects")
_VERDICTS = _field_tag(api.SnapshotPiece, "verdicts")
