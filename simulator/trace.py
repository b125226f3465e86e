"""A readable, deterministic trace of the events in a simulation.

Events are formatted only when they are printed, so tracing costs almost nothing in a passing run.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any, cast

from google.protobuf.message import Message

from swarm import api

_KEPT = 400
_TEXT_MAX = 200
_ID_FIELDS = {"id", "task_id", "service_id", "removed_task_ids"}
# These fields are too large to be useful on one line of a trace.
_HIDDEN_FIELDS = {"container", "description", "image", "meta", "old", "rows", "spec", "store"}


class Trace:
    """A record of simulation events, which are buffered or streamed to an optional `sink`."""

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


def short_id(identifier: str) -> str:
    """Shorten an ID to its last five characters for display."""
    return identifier[-5:]


def state(value: int) -> str:
    return api.TaskState.Name(value)[len("TASK_STATE_") :]  # type: ignore[arg-type]


def describe(value: Any, name: str = "") -> str:
    """Format an event, effect or message, leaving out its empty fields.

    `name` is the name of the field that holds `value`. The result never contains a memory address
    or the content of a secret.
    """
    if isinstance(value, str):
        return short_id(value) if name in _ID_FIELDS else value[:_TEXT_MAX]
    if isinstance(value, float):
        return f"{value:.4f}"
    if isinstance(value, int | Enum):
        return str(value)
    if isinstance(value, bytes):
        return f"{len(value)}B"
    if isinstance(value, Sequence):
        items = cast("Sequence[object]", value)
        return f"[{', '.join(describe(item, name) for item in items)}]"
    shown = [
        f"{key}={describe(item, key)}"
        for key, item in _fields_of(value)
        if (item or item == 0) and key not in _HIDDEN_FIELDS and not key.endswith("_ns")
    ]
    kind = "" if name and shown else type(value).__name__
    return f"{kind}({' '.join(shown)})" if shown else kind


def _fields_of(value: object) -> Iterator[tuple[str, object]]:
    if isinstance(value, Message):
        for field, item in value.ListFields():
            enum = field.enum_type
            label = enum.values_by_number.get(item) if enum and isinstance(item, int) else None
            yield field.name, label.name.removeprefix("TASK_STATE_") if label else item
    elif is_dataclass(value):
        yield from ((field.name, getattr(value, field.name)) for field in fields(value))
