"""Parse the records of a log's segments, and find a time or a line number in one segment."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import BinaryIO

from swarm.worker.runtime.driver import LogLine

BLOCK_BYTES = 256 << 10


def parse_record(record: bytes) -> LogLine | None:
    """Parse one log record, or return None if it was only partly written."""
    parts = record.split(b" ", 3)
    if len(parts) != 4 or not parts[0].isdigit() or len(parts[0]) > len(str(2**63)):
        return None
    time_ns, stream, flag, text = parts
    if stream not in (b"o", b"e") or flag not in (b"F", b"P"):
        return None
    data = text + b"\n" if flag == b"F" else text
    return LogLine("stdout" if stream == b"o" else "stderr", int(time_ns), data)


def parse_block(block: bytes) -> list[LogLine]:
    return [line for line in map(parse_record, block.split(b"\n")) if line is not None]


def read_block(file: BinaryIO, end: int | None = None) -> bytes:
    """Return the next whole records before the offset `end`, or b"" if there is none yet."""
    start = file.tell()
    block = file.read(BLOCK_BYTES if end is None else max(0, min(BLOCK_BYTES, end - start)))
    if block and not block.endswith(b"\n"):
        block += file.readline()
    if not block.endswith(b"\n"):  # The last record is still being written, or is torn.
        block = block[: block.rfind(b"\n") + 1]
        file.seek(start + len(block))
    return block


def iter_blocks(file: BinaryIO, end: int | None = None) -> Iterator[bytes]:
    while block := read_block(file, end):
        yield block


def time_at(file: BinaryIO, offset: int) -> int | None:
    """Return the time of the first whole record after `offset`, or of the file's first for 0."""
    file.seek(offset)
    if offset:
        file.readline()
    lines = (parse_record(record) for record in file if record.endswith(b"\n"))
    return next((line.timestamp_ns for line in lines if line is not None), None)


def offset_of_time(file: BinaryIO, time_ns: int) -> int:
    """Return the offset of a record shortly before the first one that is at least this new."""
    low, high = 0, file.seek(0, os.SEEK_END)
    while high - low > 4096:
        middle = (low + high) // 2
        found_ns = time_at(file, middle)
        low, high = (middle, high) if found_ns is not None and found_ns < time_ns else (low, middle)
    file.seek(low)
    return low + len(file.readline()) if low else 0


def offset_after_time(file: BinaryIO, time_ns: int) -> int:
    """Return the offset of the first record that is newer, or the size of the file."""
    offset = file.seek(offset_of_time(file, time_ns))
    for record in file:
        if (line := parse_record(record)) and line.timestamp_ns > time_ns:
            break
        offset += len(record)
    return offset


def offset_of_last(file: BinaryIO, wanted: int, end: int, *, is_newest: bool) -> tuple[int, int]:
    """Return the offset of the last `wanted` lines before `end`, and how many there are."""
    found, position = 0, end
    later = b""  # Holds the part of a record that was cut off at a block boundary.
    while position > 0:
        size = min(BLOCK_BYTES, position)
        position -= size
        file.seek(position)
        block = file.read(size) + later
        cursor = len(block)
        while cursor:
            newline = block.rfind(b"\n", 0, cursor - 1)
            if newline < 0 and position > 0:
                break
            start = newline + 1
            is_last = is_newest and position + cursor == end  # It may be an unfinished line.
            flag = block[start:cursor].split(b" ", 3)[2:3]
            is_torn = block[cursor - 1 : cursor] != b"\n"
            if not is_torn and (flag == [b"F"] or (is_last and flag == [b"P"])):
                if found == wanted:
                    return position + cursor, found
                found += 1
            cursor = start
        later = block[:cursor]
    return 0, found
