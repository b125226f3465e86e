"""How large entries are, and how many fit."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api

NO_LIMIT = 2**64 - 1


def entry_size(entry: api.Entry) -> int:
    """Bytes of an entry on the wire.

    Computed rather than asked of protobuf, which would encode the entry to know.
    """
    size = length = len(entry.data)
    for field in (entry.term, entry.index, entry.type, length):
        if field:  # its tag and a varint; what is 0 is left out
            size += 1 + (field.bit_length() + 6) // 7
    return size


def payload_size(entries: Sequence[api.Entry]) -> int:
    """Bytes of data in the entries."""
    return sum([len(entry.data) for entry in entries])


def count_fitting(entries: Sequence[api.Entry], max_size: int) -> int:
    """How many of the first entries fit in `max_size` bytes; one always does."""
    size = 0
    for count, entry in enumerate(entries):
        size += entry_size(entry)
        if size > max_size and count:
            return count
    return len(entries)
