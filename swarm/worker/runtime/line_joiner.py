"""Reassembles long log lines, which runtimes store in several chunks."""

from __future__ import annotations

from dataclasses import replace

from swarm.worker.runtime.driver import LogLine
from swarm.worker.runtime.monitor.log import LINE_BYTES_MAX, complete_utf8_length


class LineJoiner:
    """Joins log chunks into lines of up to `LINE_BYTES_MAX`.

    A joined line has the timestamp of its last chunk.
    """

    def __init__(self) -> None:
        self._unfinished_by_stream: dict[str, LogLine] = {}
        self._began_ns_by_stream: dict[str, int] = {}

    @property
    def has_partial(self) -> bool:
        """Whether an unfinished line is buffered."""
        return bool(self._unfinished_by_stream)

    @property
    def held_since_ns(self) -> int:
        """The timestamp of the oldest buffered chunk, or 0 if there is none."""
        return min((self._began_ns_by_stream[s] for s in self._unfinished_by_stream), default=0)

    def add(self, piece: LogLine) -> list[LogLine]:
        """Add a chunk, and return the lines that are now complete or too long to buffer."""
        if not self._unfinished_by_stream and piece.data.endswith(b"\n"):
            return [piece]
        lines: list[LogLine] = []
        begun = self._unfinished_by_stream.get(piece.stream)
        if begun is not None and len(begun.data) + len(piece.data) > LINE_BYTES_MAX:
            lines.append(self._pop_partial(begun))
            begun = self._unfinished_by_stream.get(piece.stream)
        if begun is None:
            self._began_ns_by_stream[piece.stream] = piece.timestamp_ns
        else:
            piece = replace(piece, data=begun.data + piece.data)
        if piece.data.endswith(b"\n"):
            self._unfinished_by_stream.pop(piece.stream, None)
            lines.append(piece)
        else:
            self._unfinished_by_stream[piece.stream] = piece
        return lines

    def flush_overdue(self) -> list[LogLine]:
        """Return the buffered partial lines without waiting for their newline."""
        lines = [self._pop_partial(line) for line in self._in_order()]
        return [line for line in lines if line.data]

    def flush(self) -> list[LogLine]:
        """Return all buffered partial lines at the end of the log."""
        lines = self._in_order()
        self._unfinished_by_stream.clear()
        return lines

    def _in_order(self) -> list[LogLine]:
        return sorted(self._unfinished_by_stream.values(), key=lambda line: line.timestamp_ns)

    def _pop_partial(self, line: LogLine) -> LogLine:
        """Remove and return a partial line, but keep an incomplete UTF-8 character buffered."""
        end = complete_utf8_length(line.data)
        del self._unfinished_by_stream[line.stream]
        if end < len(line.data):
            self._unfinished_by_stream[line.stream] = replace(line, data=line.data[end:])
            self._began_ns_by_stream[line.stream] = line.timestamp_ns
        return replace(line, data=line.data[:end])
