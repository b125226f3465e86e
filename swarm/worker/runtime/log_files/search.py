"""Find a text in whole log lines, without parsing the records that lack it."""

from __future__ import annotations

from swarm.worker.runtime.driver import LogLine
from swarm.worker.runtime.line_joiner import LineJoiner
from swarm.worker.runtime.log_files.segments import parse_block, parse_record


class Search:
    """Gets a log's blocks in order, and returns the lines that contain `text`."""

    def __init__(self, text: str, *, ignore_case: bool) -> None:
        self._ignore_case = ignore_case
        self._is_ascii = text.isascii()
        self._text = self._fold(text.encode())
        self._joiner = LineJoiner()

    def find_lines(self, block: bytes) -> list[LogLine]:
        has_pieces = b" P " in block and (b" o P " in block or b" e P " in block)
        if has_pieces or self._joiner.has_partial:
            lines = [line for piece in parse_block(block) for line in self._joiner.add(piece)]
        else:
            lines = self._find_candidates(block)
        return list(filter(self._matches, lines))

    def flush(self) -> list[LogLine]:
        """Return the matching lines that have no end. Call this at the end of the log."""
        return list(filter(self._matches, self._joiner.flush()))

    def _find_candidates(self, block: bytes) -> list[LogLine]:
        """Parse the records that contain the text, if only in their timestamp."""
        folded = self._fold(block)
        if self._ignore_case and not self._is_ascii:  # Folding may have moved the offsets.
            return parse_block(block) if self._text in folded else []
        lines: list[LogLine] = []
        end = 0
        while (at := folded.find(self._text, end)) >= 0:
            start, end = block.rfind(b"\n", 0, at) + 1, block.index(b"\n", at) + 1
            if line := parse_record(block[start : end - 1]):
                lines.append(line)
        return lines

    def _matches(self, line: LogLine) -> bool:
        return self._text in self._fold(line.data)

    def _fold(self, data: bytes) -> bytes:
        if not self._ignore_case:
            return data
        if self._is_ascii:
            return data.lower()
        return data.decode(errors="replace").casefold().encode()
