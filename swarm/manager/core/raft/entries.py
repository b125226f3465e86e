"""Size calculations for log entries."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api

NO_LIMIT = 2**64 - 1


def entry_size(entry: api.Entry) -> int:
    """Return an entry's encoded size, without the cost of having protobuf encode it."""
    size = length = len(entry.data)
    for field in (entry.term, entry.index, entry.type, length):
        if field:  # protobuf omits zero, and writes other values as a tag and a varint
            size += 1 + (field.bit_length() + 6) // 7
    return size


def payload_size(entries: Sequence[api.Entry]) -> int:
    """Return the total size of the entries' data in bytes."""
    return sum([len(entry.data) for entry in entries])


def count_fitting(entries: Sequence[api.Entry], max_size: int) -> int:
    """Return how many leading entries fit in `max_size` bytes. The first one always fits."""
    size = 0
    for count, entry in enumerate(entries):
        size += entry_size(entry)
        if size > max_size and count:
            return count
    return len(entries)
