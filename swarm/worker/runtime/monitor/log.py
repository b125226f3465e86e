"""Write a task's output to its log, a folder of segments that are named 0, 1, 2 and so on.

A missing number tells readers that lines are missing there.
"""

from __future__ import annotations

import codecs
import os
from collections.abc import Iterator
from contextlib import suppress

LINE_BYTES_MAX = 1024 * 1024  # Longer lines are split into several records to limit memory use.
# Log a long unfinished line after a short wait, because its newline may never come.
LONG_LINE_BYTES = 16 * 1024
LONG_LINE_S = 1.0
# Docker stamps stdout and stderr separately, so a record may be this much older than the last.
DISORDER_NS = 10_000_000
_STEP_NS = 10**9
# The agent keeps all logs within their budget. If it isn't running and the disk has less than this
# share or size free, a log shrinks to a few segments by itself.
_FREE_SHARE_MIN, _FREE_BYTES_MIN = 0.1, 2 << 30
_SEGMENTS_ON_FULL_DISK = 8


class LineSplitter:
    """Splits an output stream into log records.

    Lines that arrive together get timestamps one nanosecond apart, so a reader can resume by
    timestamp.
    """

    def __init__(self, stream: bytes, log_bytes_max: int = LINE_BYTES_MAX) -> None:
        self.stream = stream
        self._bytes_max = max(LONG_LINE_BYTES, min(LINE_BYTES_MAX, log_bytes_max))
        self._unfinished = bytearray()
        self._began_ns = 0

    def feed(self, data: bytes, now_ns: int) -> bytes:
        """Add output from the task, and return the log records that it completes."""
        if b"\n" in data or not self._unfinished:
            self._began_ns = now_ns
        # A flood of empty lines has too many records to hold each as an object.
        records = bytearray()
        for time_ns, (flag, text) in enumerate(self._split_lines(data), now_ns):
            records += b"%d %b %b %b\n" % (time_ns, self.stream, flag, text)
        return bytes(records)

    def _split_lines(self, data: bytes) -> Iterator[tuple[bytes, bytearray]]:
        first, *others = data.split(b"\n")
        self._unfinished += first
        for line in others:
            yield from self._cut_off_pieces()
            yield b"F", self._unfinished
            self._unfinished = bytearray(line)
        yield from self._cut_off_pieces()

    def _cut_off_pieces(self) -> Iterator[tuple[bytes, bytearray]]:
        while len(self._unfinished) > self._bytes_max:
            yield b"P", self._cut_off(self._bytes_max)

    def _cut_off(self, size: int) -> bytearray:
        end = complete_utf8_length(self._unfinished[:size])
        piece, self._unfinished = self._unfinished[:end], self._unfinished[end:]
        return piece

    def timeout_s(self) -> float | None:
        """Return how long to wait for the current line's newline, or None for no limit."""
        return LONG_LINE_S if len(self._unfinished) >= LONG_LINE_BYTES else None

    def flush_overdue(self, now_ns: int) -> bytes:
        """Return a partial log record if a long line has timed out waiting for its newline."""
        if self.timeout_s() is None or now_ns - self._began_ns < LONG_LINE_S * 1e9:
            return b""
        self._began_ns = now_ns
        text = self._cut_off(len(self._unfinished))
        return b"%d %b P %b\n" % (now_ns, self.stream, text)

    def flush(self, now_ns: int) -> bytes:
        """Return a partial record for the last line if it has no trailing newline."""
        text, self._unfinished = self._unfinished, bytearray()
        return b"%d %b P %b\n" % (now_ns, self.stream, text) if text else b""


def complete_utf8_length(text: bytes | bytearray) -> int:
    """Return the length in bytes of UTF-8 text, excluding an incomplete last character."""
    decoder = codecs.getincrementaldecoder("utf-8")("ignore")
    decoder.decode(text[-4:])
    incomplete, _ = decoder.getstate()
    return len(text) - len(incomplete)


def list_segments(folder: str) -> list[int]:
    """Return the numbers of a log's segments, oldest first."""
    try:
        return sorted(int(name) for name in os.listdir(folder) if name.isdecimal())  # noqa: PTH208
    except FileNotFoundError:
        return []


def _parse_time(record: bytes) -> int:
    digits = record.partition(b" ")[0]
    return int(digits) if digits.isdigit() else 0


class Log:
    """Appends records to the newest segment, and starts the next when it has `bytes_max`.

    It deletes the oldest segments beyond `segments_max`. With 0, the log stays empty.
    """

    def __init__(self, folder: str, bytes_max: int, segments_max: int | None) -> None:
        self._folder = folder
        self.bytes_max = bytes_max
        self._segments_max = segments_max
        self._descriptor: int | None = None
        self._size = 0
        self._is_in_line = False
        self._newest_ns = 0
        # These are True if lines are missing before the next record, or before the open segment.
        self._has_gap = self._is_after_gap = False

    def append(self, records: bytes) -> None:
        """Write whole records. If the disk is full, drop them and keep the task running."""
        if not records or self._segments_max == 0:
            return
        # A search needs all pieces of a line in one segment.
        room = self.bytes_max - self._size + (LINE_BYTES_MAX if self._is_in_line else 0)
        # Readers expect a segment's times to be in order, also if the clock has stepped back.
        is_due = len(records) > room or _parse_time(records[:32]) < self._newest_ns - _STEP_NS
        try:
            if self._descriptor is None or self._has_gap or (self._size and is_due):
                self._start_segment()
            assert self._descriptor is not None
            written = os.write(self._descriptor, records)
        except OSError:
            written = 0
        self._size += written
        self._has_gap = written < len(records)
        last = records.rfind(b"\n", 0, -1) + 1
        self._is_in_line = records[last : last + 32].split(b" ")[2:3] == [b"P"]
        self._newest_ns = _parse_time(records[last : last + 32])

    def note_gap(self) -> None:
        """Record that lines are missing before the next ones."""
        self._has_gap = True

    def _start_segment(self) -> None:
        """Create the new segment first, so that a full disk leaves the others unchanged."""
        numbers = self._create_segment()
        for old in numbers[: max(0, len(numbers) + 1 - self._count_kept(len(numbers)))]:
            with suppress(FileNotFoundError):  # The agent deletes segments too.
                os.unlink(f"{self._folder}/{old}")  # noqa: PTH108

    def _create_segment(self) -> list[int]:
        """Open the next segment, and return the numbers of those that it may push out."""
        if self._descriptor is not None and not self._size and self._is_after_gap:
            return []  # While the disk stays full, one empty segment is enough.
        os.makedirs(self._folder, 0o700, exist_ok=True)  # noqa: PTH103 - pathlib is slow
        numbers = list_segments(self._folder)
        number = (numbers[-1] + 1 if numbers else 0) + self._has_gap
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        fresh = os.open(f"{self._folder}/{number}", flags, 0o600)
        if self._descriptor is not None:
            os.close(self._descriptor)
        self._descriptor, self._size, self._is_after_gap = fresh, 0, self._has_gap
        return numbers

    def _count_kept(self, count: int) -> int:
        """Return how many segments may stay, now that `count` have got one more."""
        disk = os.statvfs(self._folder)
        free_min = min(_FREE_SHARE_MIN * disk.f_blocks, _FREE_BYTES_MIN / disk.f_frsize)
        kept = max(_SEGMENTS_ON_FULL_DISK, count - 1) if disk.f_bavail < free_min else count + 1
        return min(kept, self._segments_max or kept)

    def close(self) -> None:
        """Close the log. If its last lines are missing, an empty segment tells readers so."""
        if self._has_gap:
            with suppress(OSError):
                self._create_segment()
                self._has_gap = False
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
