"""Read and format individual values in the Engine API's JSON.

The `get_*` functions raise ApiError if a value has the wrong type. They return an empty value if
the key is missing or null.
"""

from __future__ import annotations

import base64
import struct
from collections.abc import Mapping
from typing import Any, cast

from swarm import api
from swarm.model.time.times import fixed_nano

Json = dict[str, Any]
_BASE64_DIGITS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"


class ApiError(ValueError):
    """A request's JSON is invalid or uses an unsupported feature of the Engine API."""


class ForbiddenError(ApiError):
    """A limited socket doesn't allow the request. It maps to HTTP 403."""


def rfc3339_nano(unix_ns: int) -> str:
    """Format a time like Go's RFC3339Nano, in UTC and without trailing zeros."""
    return fixed_nano(unix_ns).removesuffix("Z").rstrip("0").removesuffix(".") + "Z"


def without_empty(fields: Mapping[str, Any]) -> Json:
    """Drop None and zero values like Go's `omitempty`, but keep empty objects."""
    return {key: value for key, value in fields.items() if value or value == {}}


def map_to_json(texts: Mapping[str, str]) -> dict[str, str]:
    """Return a dict sorted by key, because protobuf maps have no stable order."""
    return dict(sorted(texts.items()))


def meta_to_json(meta: api.Meta) -> Json:
    return {
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339_nano(meta.created_at_ns),
        "UpdatedAt": rfc3339_nano(meta.updated_at_ns),
    }


def float32(value: float) -> float | int:
    """Return the shortest number that rounds to the same 32-bit float, as Go prints it."""
    if not value:
        return 0
    for digits in range(1, 10):
        shorter = float(f"{value:.{digits}g}")
        if struct.pack("f", shorter) == struct.pack("f", value):
            return int(shorter) if shorter.is_integer() else shorter
    return value


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def match_key(source: Mapping[str, Any], key: str) -> str:
    """Find `key` in `source` case-insensitively, as Go does, and return the actual key."""
    if key not in source:
        lower = key.lower()
        for other in source:
            if other.lower() == lower:
                return other
    return key


def get_value(source: Mapping[str, Any], key: str) -> Any:
    return source[key] if key in source else source.get(match_key(source, key))


def _get_typed(source: Mapping[str, Any], key: str, expected: str, *types: type) -> Any:
    value = get_value(source, key)
    if value is not None and type(value) not in types:
        raise ApiError(f"{key} must be {expected}")
    return value


def get_object(source: Mapping[str, Any], key: str) -> Json | None:
    """Return the object at `key`, or None if it is missing or null."""
    return _get_typed(source, key, "an object", dict)


def get_text(source: Mapping[str, Any], key: str) -> str:
    return _get_typed(source, key, "a string", str) or ""


def get_bytes(source: Mapping[str, Any], key: str) -> bytes:
    text = get_text(source, key)
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        position = len(text) - len(text.lstrip(_BASE64_DIGITS))
        raise ApiError(f"{key} has illegal base64 data at input byte {position}") from None


def get_int(source: Mapping[str, Any], key: str, low: int = 0, bits: int = 63) -> int:
    value = _get_typed(source, key, "a whole number", int) or 0
    if not low <= value < 2**bits:
        raise ApiError(f"{key} is out of range: {value}")
    return value


def get_quoted_int(source: Mapping[str, Any], key: str) -> int:
    """Return an unsigned 32-bit integer that is written as a string, such as a UID."""
    text = get_text(source, key) or "0"
    if not (text.isascii() and text.isdigit()) or int(text[:11]) >= 2**32:
        raise ApiError(f"{key} must be a number in text")
    return int(text)


def get_float(source: Mapping[str, Any], key: str) -> float:
    return _get_typed(source, key, "a number", int, float) or 0


def get_bool(source: Mapping[str, Any], key: str) -> bool:
    return _get_typed(source, key, "true or false", bool) or False


def get_texts(source: Mapping[str, Any], key: str) -> list[str]:
    values = get_list(source, key)
    if not all(isinstance(value, str) for value in values):
        raise ApiError(f"{key} must be a list of strings")
    return cast("list[str]", values)


def get_list(source: Mapping[str, Any], key: str) -> list[Any]:
    return _get_typed(source, key, "a list", list) or []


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
        value = get_value(source, key)
        # Docker's clients send objects whose fields are all empty. Treat those as unset.
        if any(cast("Json", value).values()) if isinstance(value, dict) else value:
            raise ApiError(f"{key} is not supported yet")
