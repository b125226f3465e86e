"""Find a text in whole log lines, without parsing the records that lack it."""

from __future__ import annotations

import re

from swarm.worker.runtime.driver import LogLine
from swarm.worker.runtime.line_joiner import LineJoiner
from swarm.worker.runtime.log_files.segments import parse_block, parse_record

# People search for what they see, and a colour's code may stand inside it (ECMA-48, CSI).
_TERMINAL_CODE = re.compile(rb"\x1b\[[0-?]*[@-~]")


class Search:
    """Gets a log's blocks in order, and returns the lines that contain `text`."""

    def __init__(self, text: str, *, ignore_case: bool) -> None:
        self._ignore_case = ignore_case
        self._skips_codes = "\x1b" not in text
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
        folded, records = self._fold(block), None
        lines: list[LogLine] = []
        number = end = 0
        while (at := folded.find(self._text, end)) >= 0:
            # Folding moves the offsets, but keeps the number of each record.
            records = records or block.split(b"\n")
            number += folded.count(b"\n", end, at)
            if line := parse_record(records[number]):
                lines.append(line)
            number, end = number + 1, folded.index(b"\n", at) + 1
        return lines

    def _matches(self, line: LogLine) -> bool:
        return self._text in self._fold(line.data)

    def _fold(self, data: bytes) -> bytes:
        if self._skips_codes and b"\x1b" in data:
            data = _TERMINAL_CODE.sub(b"", data)
        if not self._ignore_case:
            return data
        if self._is_ascii:
            return data.lower()
        return data.decode(errors="replace").casefold().encode()
