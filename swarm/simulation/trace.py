"""A readable, deterministic trace of the events in a simulation.

Events are formatted only when they are printed, so tracing costs almost nothing in a passing run.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable
from typing import Any

from swarm.simulation.trace_format import describe

_KEPT = 400


class Trace:
    """Keeps the most recent events, or hashes each one and sends it to `sink` if given."""

    def __init__(self, sink: Callable[[str], None] | None = None) -> None:
        self._kept: deque[tuple[float, str, str, tuple[Any, ...]]] = deque(maxlen=_KEPT)
        self._sink = sink
        self._digest = hashlib.sha256()

    def note(self, time: float, who: str, what: str, *details: Any) -> None:
        if self._sink is None:
            self._kept.append((time, who, what, details))
            return
        line = _format_line(time, who, what, details)
        self._digest.update(line.encode() + b"\n")
        self._sink(line)

    def last_lines(self, count: int) -> list[str]:
        """Return the last `count` lines of the trace. The list is empty if a sink is set."""
        return [_format_line(*entry) for entry in list(self._kept)[-count:]]

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()


def _format_line(time: float, who: str, what: str, details: tuple[Any, ...]) -> str:
    words = " ".join(text for text in map(describe, details) if text)
    return f"{time:10.4f} {who:<5} {what} {words}".rstrip()
