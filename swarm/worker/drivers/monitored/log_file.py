"""A reader for a task's rotated log files, with support for `tail`, `since` and `follow`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from swarm.worker.runtime.driver import LogLine, LogQuery

CHUNK_BYTES = 256 * 1024
POLL_S = 0.1
GENERATIONS_MAX = 1000


def parse_record(record: bytes) -> LogLine | None:
    """Parse one log record, or return None if it was only partly written."""
    parts = record.split(b" ", 3)
    if len(parts) != 4 or not parts[0].isdigit():
        return None
    time_ns, stream, flag, text = parts
    if stream not in (b"o", b"e") or flag not in (b"F", b"P"):
        return None
    data = text + b"\n" if flag == b"F" else text
    return LogLine("stdout" if stream == b"o" else "stderr", int(time_ns), data)


async def read_log(
    path: Path, query: LogQuery, ended: Callable[[], bool]
) -> AsyncIterator[LogLine]:
    """Yield the lines of the log at `path`.

    With `follow`, keep reading until `ended()` is true and no lines are left.
    """
    reader = LogReader(path, query.follow)
    try:
        await asyncio.to_thread(reader.seek, query.tail)
        while True:
            # Check for the task's exit before reading, so that its last lines aren't missed.
            over = not query.follow or ended()
            lines = await asyncio.to_thread(reader.read)
            for line in lines:
                if query.until_ns and line.timestamp_ns > query.until_ns:
                    return
                if line.timestamp_ns >= query.since_ns and line.stream in query.streams:
                    yield line
            if lines:
                continue
            if over:
                return
            await asyncio.sleep(POLL_S)
    finally:
        reader.close()


class LogReader:
    """Reads a log and its rotated files from oldest to newest (`log.2`, `log.1`, `log`).

    Unless `follow` is set, lines written after `seek` are ignored, so that a task that logs quickly
    can't keep the reader busy forever.
    """

    def __init__(self, path: Path, follow: bool) -> None:
        self._path = path
        self._follow = follow
        self._file: BinaryIO | None = None
        self._rest = b""
        # The position at which reading stops, as the inode and size of the newest log file.
        self._end: tuple[int, int] | None = None

    def seek(self, tail: int | None) -> None:
        """Seek to the last `tail` lines of the log, or to the beginning if `tail` is None."""
        self._open_at_tail(tail)
        if not self._follow:
            with suppress(FileNotFoundError):
                newest = self._path.stat()
                self._end = newest.st_ino, newest.st_size

    def _open_at_tail(self, tail: int | None) -> None:
        files = self._list_files()
        if tail is None:
            self._file = files[0].open("rb") if files else None
            return
        wanted = tail
        for file in reversed(files):
            opened = _try_open(file)
            if opened is None:
                break
            if self._file is not None:
                self._file.close()
            self._file = opened
            offset, found = _offset_of_last(opened, wanted)
            opened.seek(offset)
            wanted -= found
            if wanted <= 0:
                break

    def read(self) -> list[LogLine]:
        """Return the next batch of lines, or an empty list at the current end of the log."""
        while True:
            if self._file is None:
                self._file = _try_open(self._path)
                if self._file is None:
                    return []
            lines = self._read_chunk(self._file)
            if lines:
                return lines
            newer = self._open_next(self._file)
            if newer is None:
                return []
            # Lines may have been appended to the old file between the last read and the rotation.
            lines = self._read_chunk(self._file)
            if lines:
                newer.close()
                return lines
            self._file.close()
            self._file, self._rest = newer, b""

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _read_chunk(self, file: BinaryIO) -> list[LogLine]:
        lines: list[LogLine] = []
        while not lines:
            data = file.read(self._wanted_bytes(file))
            if not data:
                break
            records = (self._rest + data).split(b"\n")
            self._rest = records.pop()
            lines = [line for line in map(parse_record, records) if line is not None]
        return lines

    def _wanted_bytes(self, file: BinaryIO) -> int:
        if self._end is None or _inode_of(file) != self._end[0]:
            return CHUNK_BYTES
        return min(CHUNK_BYTES, max(0, self._end[1] - file.tell()))

    def _open_next(self, file: BinaryIO) -> BinaryIO | None:
        """Open the next newer log file, or return None if `file` is the last one to read."""
        inode = _inode_of(file)
        generations = self._list_files()
        inodes = [_inode_at(generation) for generation in generations]
        if not inodes or inodes[-1] == inode:
            return None
        if self._end is not None and (inode == self._end[0] or self._end[0] not in inodes):
            return None
        position = inodes.index(inode) + 1 if inode in inodes else 0
        return _try_open(generations[position])

    def _list_files(self) -> list[Path]:
        """Return the existing log files, oldest first."""
        files = [self._path] if self._path.exists() else []
        for number in range(1, GENERATIONS_MAX):
            older = self._path.with_name(f"{self._path.name}.{number}")
            if not older.exists():
                break
            files.append(older)
        return files[::-1]


def _try_open(path: Path) -> BinaryIO | None:
    try:
        return path.open("rb")
    except FileNotFoundError:
        return None


def _inode_of(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_ino


def _inode_at(path: Path) -> int:
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return -1


def _offset_of_last(file: BinaryIO, wanted: int) -> tuple[int, int]:
    """Return the offset of the last `wanted` lines, and the number of lines actually found."""
    end = file.seek(0, os.SEEK_END)
    if wanted <= 0:
        return end, 0
    found = 0
    position = end
    later = b""  # Holds the part of a record that was cut off at a block boundary.
    while position > 0:
        size = min(CHUNK_BYTES, position)
        position -= size
        file.seek(position)
        block = file.read(size) + later
        cursor = len(block)
        while True:
            newline = block.rfind(b"\n", 0, max(cursor - 1, 0))
            if newline < 0 and position > 0:
                break
            start = newline + 1
            unfinished = position + cursor == end
            if unfinished or _is_line_end(block[start:cursor]):
                if found == wanted:
                    return position + cursor, found
                found += 1
            cursor = start
            if cursor == 0:
                break
        later = block[:cursor]
    return 0, found


def _is_line_end(record: bytes) -> bool:
    return record.split(b" ", 3)[2:3] == [b"F"]
