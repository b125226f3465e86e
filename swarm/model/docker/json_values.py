"""Formatting and type-checked reading of single values in the Engine API's JSON.

The `get_*` functions raise ApiError if a value has the wrong type. A missing key or null gives an
empty value.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, cast

from swarm import api

Json = dict[str, Any]

_NS_PER_SECOND = 1_000_000_000


class ApiError(ValueError):
    """A request's JSON is invalid or uses an unsupported feature of the Engine API."""


def rfc3339_nano(unix_ns: int) -> str:
    """Format a time like Go's RFC3339Nano, in UTC and without trailing zeros."""
    seconds, ns = divmod(unix_ns, _NS_PER_SECOND)
    text = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    fraction = f".{ns:09d}".rstrip("0") if ns else ""
    return f"{text}{fraction}Z"


def without_empty(fields: Mapping[str, Any]) -> Json:
    """Drop None and zero values like Go's `omitempty`, but keep empty objects."""
    return {key: value for key, value in fields.items() if _is_kept(value)}


def _is_kept(value: object) -> bool:
    if isinstance(value, dict):
        return True
    return bool(value)


def map_to_json(texts: Mapping[str, str]) -> dict[str, str]:
    """Sort a map by key as Go does, because the order of protobuf maps is random."""
    return dict(sorted(texts.items()))


def meta_to_json(meta: api.Meta) -> Json:
    return {
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339_nano(meta.created_at_ns),
        "UpdatedAt": rfc3339_nano(meta.updated_at_ns),
    }


def float32(value: float) -> float | int:
    """Return the shortest number that rounds to the same 32-bit float, as Go prints it."""
    for digits in range(1, 10):
        shorter = float(f"{value:.{digits}g}")
        if struct.pack("f", shorter) == struct.pack("f", value):
            return int(shorter) if shorter.is_integer() else shorter
    return value


def get_object(source: Mapping[str, Any], key: str) -> Json | None:
    """Return the object at `key`, or None if it is missing or null."""
    value = source.get(key)
    if value is None:
        return None
    if not isinstance(value, dict):
        raise ApiError(f"{key} must be an object")
    return cast("Json", value)


def get_text(source: Mapping[str, Any], key: str) -> str:
    value = source.get(key)
    if value is None:
        return ""
    if not isinstance(value, str):
        raise ApiError(f"{key} must be a string")
    return value


def get_int(source: Mapping[str, Any], key: str, low: int = 0) -> int:
    """Return the integer at `key`. Raise ApiError if it is below `low` or too large."""
    value = source.get(key)
    if value is None:
        return 0
    if isinstance(value, bool) or not isinstance(value, int):
        raise ApiError(f"{key} must be a whole number")
    if not low <= value < 2**63:
        raise ApiError(f"{key} is out of range: {value}")
    return value


def get_bool(source: Mapping[str, Any], key: str) -> bool:
    value = source.get(key)
    if value is None:
        return False
    if not isinstance(value, bool):
        raise ApiError(f"{key} must be true or false")
    return value


def get_texts(source: Mapping[str, Any], key: str) -> list[str]:
    values = get_list(source, key)
    if not all(isinstance(value, str) for value in values):
        raise ApiError(f"{key} must be a list of strings")
    return cast("list[str]", values)


def get_list(source: Mapping[str, Any], key: str) -> list[Any]:
    value = source.get(key)
    if value is None:
        return []
    if not isinstance(value, list):
        raise ApiError(f"{key} must be a list")
    return cast("list[Any]", value)


def get_objects(source: Mapping[str, Any], key: str) -> list[Json]:
    values = get_list(source, key)
    if not all(isinstance(value, dict) for value in values):
        raise ApiError(f"{key} must be a list of objects")
    return values


def get_map(source: Mapping[str, Any], key: str) -> dict[str, str]:
    value = get_object(source, key) or {}
    if not all(isinstance(text, str) for text in value.values()):
        raise ApiError(f"{key} must map strings to strings")
    return cast("dict[str, str]", value)


def reject_keys(source: Mapping[str, Any], keys: tuple[str, ...]) -> None:
    """Raise ApiError if any of these unsupported fields is set."""
    for key in keys:
        if source.get(key):
            raise ApiError(f"{key} is not supported yet")
