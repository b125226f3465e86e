"""Read the lines of one task's log that a query selects, and follow the log as it grows."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from swarm.host.uninterrupted import finish_in_thread
from swarm.worker.runtime.driver import LogLine, LogQuery
from swarm.worker.runtime.line_joiner import LineJoiner
from swarm.worker.runtime.log_files import segments
from swarm.worker.runtime.log_files.search import Search
from swarm.worker.runtime.monitor.log import DISORDER_NS, list_segments

POLL_S = 0.1
# A search that finds nothing returns to the event loop after this many blocks, so it can be ended.
_BLOCKS_PER_TURN = 32


async def read_log(reader: LogReader, ended: Callable[[], bool]) -> AsyncGenerator[LogLine]:
    """Yield a reader's lines. With `follow`, continue until `ended()` and no lines are left."""
    try:
        while True:
            # Check for the task's exit before reading, so that its last lines aren't missed.
            is_over = not reader.query.follow or ended()
            # The reader must not be closed while the thread uses it.
            lines = await finish_in_thread(reader.read, is_over=is_over)
            for line in lines or ():
                yield line
            if reader.is_done:
                return
            if lines is None:
                await asyncio.sleep(POLL_S)
    finally:
        reader.close()


class LogReader:
    """Reads a log's segments from old to new. Its methods block.

    Unless the query follows, lines written after the first call are ignored, so that a task that
    logs quickly can't keep the reader busy forever.
    """

    def __init__(self, folder: Path, query: LogQuery) -> None:
        self._folder = folder
        self.query = query
        self.is_done = False
        # Some of the selected lines before this time have been deleted. It is 0 if none have.
        self.missing_until_ns = 0
        self._search = self._new_search()
        self._file: BinaryIO | None = None
        # The number of the open segment, or of the one before the first to read.
        self._number: int | None = None
        # The newest segment's number and size at the first call.
        self._end = (-1, 0)
        # A search with `tail` has found no match in these segments.
        self._unmatched: set[int] = set()
        self._is_past_period = False
        self._surplus = 0  # The number of first matches that are before the tail.

    def read(self, *, is_over: bool = True) -> list[LogLine] | None:
        """Return the next lines, which may be none, or None at the present end of the log."""
        if self._number is None:
            self._seek_start()
        for _ in range(_BLOCKS_PER_TURN):
            if not (block := self._next_block()):
                self.is_done = is_over
                return self._select(self._search.flush()) if is_over and self._search else None
            found = self._search.find_lines(block) if self._search else segments.parse_block(block)
            if self._search and self._is_after_period(segments.parse_record(block[:32])):
                self._leave_period()
            if (lines := self._select(found)) or self.is_done:
                return lines
        return []

    def count_tail(self) -> int:
        """Return the number of lines that the query selects. Use it only with `tail`."""
        try:
            count, joiner = 0, LineJoiner()
            while not self.is_done:
                count += sum(len(joiner.add(piece)) for piece in self.read() or ())
            return count + len(joiner.flush())
        finally:
            self.close()

    def finds_anything(self) -> bool:
        """Return True if the query selects a line, or meets a gap."""
        try:
            while not self.is_done:
                if self.read():
                    return True
            return bool(self.missing_until_ns)
        finally:
            self.close()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _new_search(self) -> Search | None:
        query = self.query
        return Search(query.grep, ignore_case=query.ignore_case) if query.grep else None

    def _is_after_period(self, line: LogLine | None) -> bool:
        return line is not None and 0 < self.query.until_ns < line.timestamp_ns

    def _leave_period(self) -> None:
        """Skip the open segment's rest. If the clock has stepped back, a later one may count."""
        self.is_done |= self.query.follow
        self._is_past_period = True

    def _filter(self, lines: Iterable[LogLine]) -> list[LogLine]:
        since_ns, streams = self.query.since_ns, self.query.streams
        return [line for line in lines if line.timestamp_ns >= since_ns and line.stream in streams]

    def _select(self, lines: list[LogLine]) -> list[LogLine]:
        if self.query.until_ns:
            after = (index for index, line in enumerate(lines) if self._is_after_period(line))
            if (end := next(after, None)) is not None:
                lines = lines[:end]
                self._leave_period()
        lines = self._filter(lines)
        skipped = min(self._surplus, len(lines))
        self._surplus -= skipped
        return lines[skipped:]

    def _iter_newest_first(self) -> Iterator[tuple[int, BinaryIO, int]]:
        """Yield each segment's number, its open file and its size."""
        for number in reversed(list_segments(str(self._folder))):
            with suppress(FileNotFoundError), (self._folder / str(number)).open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                self._end = max(self._end, (number, size))
                yield number, file, size

    def _seek_start(self) -> None:
        """Go back from the log's end only until `tail` or `since` is reached."""
        self._number = -1
        wanted, since_ns = self.query.tail, self.query.since_ns - DISORDER_NS
        is_newest = True
        for number, file, size in self._iter_newest_first():
            offset, end = None, size
            if wanted and self.query.until_ns:
                end = min(size, segments.offset_after_time(file, self.query.until_ns))
            if self.query.since_ns and (segments.time_at(file, 0) or since_ns) < since_ns:
                offset = segments.offset_of_time(file, since_ns)
            if wanted == 0:
                offset = size
            elif wanted is not None and self._search:
                wanted -= self._count_matches(number, file, offset or 0, end)
                if wanted <= 0:
                    offset, self._surplus = offset or 0, -wanted
            elif wanted is not None:
                start, found = segments.offset_of_last(file, wanted, end, is_newest=is_newest)
                wanted -= found
                if not wanted:
                    offset = max(start, offset or 0)
            if offset is not None:
                self._open_segment(number, offset)
                return
            if wanted is None and not self.query.since_ns:
                return
            is_newest = is_newest and not end

    def _count_matches(self, number: int, file: BinaryIO, start: int, end: int) -> int:
        search = self._new_search()
        assert search is not None

        def count(lines: list[LogLine]) -> int:
            return sum(not self._is_after_period(line) for line in self._filter(lines))

        file.seek(start)
        found = sum(count(search.find_lines(block)) for block in segments.iter_blocks(file, end))
        found += count(search.flush())
        # The newest segment may still grow, and a read must see a line after the period to end.
        if not found and number != self._end[0] and end == os.fstat(file.fileno()).st_size:
            self._unmatched.add(number)
        return found

    def _open_segment(self, number: int, offset: int = 0) -> bool:
        try:
            file = (self._folder / str(number)).open("rb")
        except FileNotFoundError:
            return False
        self.close()
        self._file, self._number = file, number
        file.seek(offset)
        return True

    def _next_block(self) -> bytes:
        while not (block := self._read_block()):
            assert self._number is not None
            last = self._number
            newer = self._list_newer(last)
            # Lines may have been appended between the last read and the next segment's creation.
            if block := self._read_block():
                break
            if not newer:
                # The rest may have been deleted before this reader reached it.
                if last < self._end[0] and not self._is_past_period:
                    self.missing_until_ns = time.time_ns()
                break
            if self._open_segment(newer[0]):
                self._enter_segment(has_gap=newer[0] != last + 1)
        return block

    def _list_newer(self, last: int) -> list[int]:
        if (self._folder / str(last + 1)).exists():
            newer = [last + 1]
        else:
            newer = [number for number in list_segments(str(self._folder)) if number > last]
        return [number for number in newer if self.query.follow or number <= self._end[0]]

    def _read_block(self) -> bytes:
        if self._file is None or self._is_past_period or self._number in self._unmatched:
            return b""
        is_last = not self.query.follow and self._number == self._end[0]
        return segments.read_block(self._file, self._end[1] if is_last else None)

    def _enter_segment(self, *, has_gap: bool) -> None:
        assert self._file is not None
        if not (has_gap or self._is_past_period):
            return
        first_ns = segments.time_at(self._file, 0) or os.fstat(self._file.fileno()).st_mtime_ns
        self._file.seek(0)
        self._is_past_period &= first_ns > self.query.until_ns
        if has_gap and not self._is_past_period and first_ns > self.query.since_ns:
            self.missing_until_ns = first_ns
