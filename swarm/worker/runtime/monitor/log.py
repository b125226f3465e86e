"""Rotating log files for a task's output."""

from __future__ import annotations

import codecs
import os
from collections.abc import Iterator

LINE_BYTES_MAX = 1024 * 1024  # Longer lines are split into several records to limit memory use.
# Log a long unfinished line after a short wait, because its newline may never come.
LONG_LINE_BYTES = 16 * 1024
LONG_LINE_S = 1.0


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


class Log:
    """A log file that rotates to `log.1`, `log.2` and so on when it reaches its size limit.

    If `files_max` is 0, the log stays empty.
    """

    def __init__(self, path: str, bytes_max: int, files_max: int) -> None:
        self._path = path
        self.bytes_max = bytes_max
        self._files_max = files_max
        self._descriptor = _open_log(path)
        self._size = os.fstat(self._descriptor).st_size
        # True if the last record was only partly written because the disk was full.
        self._is_torn = False

    def append(self, records: bytes) -> None:
        if not records or not self._files_max:
            return
        try:
            if self._size and self._size + len(records) > self.bytes_max:
                self._rotate_files()
            if self._is_torn:
                records = b"\n" + records
            written = os.write(self._descriptor, records)
            self._size += written
            self._is_torn = written < len(records)
        except OSError:
            pass  # If the disk is full, drop the log lines and keep the task running.

    def _rotate_files(self) -> None:
        """Rotate the log.

        The new file is created first, so a full disk leaves the existing files unchanged.
        """
        fresh = _open_log(f"{self._path}.new")
        os.close(self._descriptor)
        self._descriptor, self._size, self._is_torn = fresh, 0, False
        names = [self._path] + [f"{self._path}.{n}" for n in range(1, self._files_max)]
        for older, newer in zip(reversed(names), reversed(names[:-1]), strict=False):
            if os.path.exists(newer):  # noqa: PTH110
                os.replace(newer, older)  # noqa: PTH105
        os.replace(f"{self._path}.new", self._path)  # noqa: PTH105

    def close(self) -> None:
        os.close(self._descriptor)


def _open_log(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o640)
