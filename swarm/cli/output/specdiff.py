"""Compares two specs and reports the differences with the Engine API's field names."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from swarm.model.docker.json_values import Json
from swarm.model.docker.template_types import DURATION_KEYS
from swarm.model.units import bytes_size, format_cpus, format_duration

_ABSENT = object()
_FORMATTERS: Mapping[str, Callable[[int], str]] = {
    **dict.fromkeys(DURATION_KEYS, format_duration),
    "MemoryBytes": bytes_size,
    "NanoCPUs": format_cpus,
}


@dataclass(frozen=True, slots=True)
class Difference:
    """One difference between two specs. `old` is None for additions, `new` for removals."""

    path: str
    old: str | None
    new: str | None

    def __str__(self) -> str:
        if self.old is None:
            return f"+ {self.path}: {self.new}"
        if self.new is None:
            return f"- {self.path}: {self.old}"
        return f"~ {self.path}: {self.old} -> {self.new}"

    def to_json(self) -> Json:
        return {"Path": self.path, "Old": self.old, "New": self.new}


def diff_specs(old: Json, new: Json) -> list[Difference]:
    """Return the differences between two specs, sorted by path. Lists are diffed by item."""
    return list(_diff_values((), old, new))


def _diff_values(path: tuple[str, ...], old: object, new: object) -> Iterator[Difference]:
    if old == new:
        return
    if _is_object(old) and _is_object(new):
        before = cast("Json", {} if old is _ABSENT else old)
        after = cast("Json", {} if new is _ABSENT else new)
        for key in sorted({*before, *after}):
            yield from _diff_values((*path, key), before.get(key, _ABSENT), after.get(key, _ABSENT))
    elif _is_list(old) or _is_list(new):
        yield from _compare_lists(path, _as_list(old), _as_list(new))
    else:
        yield Difference(_format_path(path), _format_value(path, old), _format_value(path, new))


def _is_object(value: object) -> bool:
    return value is _ABSENT or isinstance(value, dict)


def _is_list(value: object) -> bool:
    return isinstance(value, list)


def _as_list(value: object) -> list[Any]:
    return cast("list[Any]", value) if isinstance(value, list) else []


def _compare_lists(
    path: tuple[str, ...], old: Sequence[Any], new: Sequence[Any]
) -> Iterator[Difference]:
    gone = [item for item in old if item not in new]
    come = [item for item in new if item not in old]
    if not gone and not come:
        yield Difference(_format_path(path), _format_value(path, old), _format_value(path, new))
    for item in gone:
        yield Difference(_format_path(path), _format_value(path, item), None)
    for item in come:
        yield Difference(_format_path(path), None, _format_value(path, item))


def _format_path(path: tuple[str, ...]) -> str:
    return ".".join(path[1:] if path[0] == "TaskTemplate" and len(path) > 1 else path)


def _format_value(path: tuple[str, ...], value: object) -> str | None:
    if value is _ABSENT or value is None:
        return None
    words = _FORMATTERS.get(path[-1])
    if words is not None and isinstance(value, int):
        return words(value)
    return value if isinstance(value, str) else json.dumps(value, sort_keys=True)
