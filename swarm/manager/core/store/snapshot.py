"""Serialize store snapshots in small pieces to avoid blocking the event loop."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.store.audit import StoredRecord
from swarm.manager.core.store.kinds import KINDS, StoreObject
from swarm.manager.core.store.objects import UnknownOperation
from swarm.manager.core.store.results import Remembered
from swarm.model.cluster.features import FEATURE_LEVEL, FEATURE_LEVEL_MIN, OLDER_RELEASE_ADVICE

FORMAT = 1
# Snapshots are split into chunks of a few hundred rows, as loading a chunk blocks the event loop.
PIECE_BYTES_MAX = 64 << 10


def check_feature_level(level: int) -> None:
    """Raise UnknownOperation if this swarmd can't read the level. Level 0 means no cluster."""
    if level > FEATURE_LEVEL:
        raise UnknownOperation(
            f"The cluster uses features of a newer swarmd (level {level}, not "
            f"{FEATURE_LEVEL}). Upgrade swarmd on this node."
        )
    if 0 < level < FEATURE_LEVEL_MIN:
        raise UnknownOperation(
            f"The cluster's state is too old for this swarmd (level {level}, not "
            f"{FEATURE_LEVEL_MIN}). {OLDER_RELEASE_ADVICE}"
        )


def check_logged_levels(entries: Iterable[api.Entry]) -> None:
    """Raise UnknownOperation if an entry moves the cluster to a level that can't be read."""
    for entry in entries:
        if entry.type == api.ENTRY_CONF_CHANGE:
            continue
        for transaction in api.LogPayload.FromString(entry.data).transactions:
            for change in transaction.changes:
                check_feature_level(change.replace.cluster.feature_level)


@dataclass(frozen=True, slots=True)
class StoreImage:
    """A point-in-time copy of the store. It can be shallow because rows are never mutated."""

    header: api.SnapshotHeader
    rows: Sequence[Sequence[StoreObject]]
    results: Sequence[Remembered]
    audit_records: Sequence[StoredRecord]

    def pieces(self) -> Iterator[api.SnapshotPiece]:
        """Yield the snapshot's header, its objects, the remembered results and the audit log.

        A piece is at most 64 KiB, unless a single object is larger.
        """
        return (api.SnapshotPiece.FromString(piece) for piece in self.serialised())

    def serialised(self) -> Iterator[bytes]:
        """Yield the snapshot pieces as bytes, ready to be written or sent."""
        yield api.SnapshotPiece(header=self.header).SerializeToString()
        yield from _pack_pieces(self._encode_rows())
        yield from _pack_pieces(_encode_field(_RESULTS, result.written) for result in self.results)
        yield from _pack_pieces(_encode_field(_AUDIT, one.written) for one in self.audit_records)

    def _encode_rows(self) -> Iterator[bytes]:
        """Yield each row encoded as an element of `SnapshotPiece.objects`.

        The protobuf wire format (tag, length, bytes) is written by hand. Copying the rows into
        `Object` and `SnapshotPiece` messages first takes three times as long.
        """
        for kind, rows in zip(KINDS, self.rows, strict=True):
            tag = _field_tag(api.Object, kind.field)
            for obj in rows:
                yield _encode_field(_OBJECTS, _encode_field(tag, obj.SerializeToString()))


def _pack_pieces(elements: Iterable[bytes]) -> Iterator[bytes]:
    """Concatenate encoded elements into pieces of up to PIECE_BYTES_MAX bytes."""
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
    """Return the protobuf wire tag of a length-delimited field."""
    return _encode_varint(message.DESCRIPTOR.fields_by_name[field].number << 3 | _HAS_LENGTH)


def _encode_varint(number: int) -> bytes:
    if number < 0x80:
        return bytes((number,))
    if number < 0x4000:
        return bytes((number & 0x7F | 0x80, number >> 7))
    return bytes((number & 0x7F | 0x80,)) + _encode_varint(number >> 7)


_HAS_LENGTH = 2
_OBJECTS = _field_tag(api.SnapshotPiece, "objects")
_RESULTS = _field_tag(api.SnapshotPiece, "results")
_AUDIT = _field_tag(api.SnapshotPiece, "audit_records")
