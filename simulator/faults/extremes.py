"""A seeded fuzzer that produces well-formed protobuf messages with extreme values.

A fully random message would fail the first validation check. So `fill_plausibly` fills a message
with reasonable values, and `distort` then makes only a few fields extreme.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

# Maps a field name to values that exist in the cluster, such as IDs, names and versions.
Known = Mapping[str, Sequence[Any]]

_DEPTH_MAX = 6
_SIGNED = {FieldDescriptor.CPPTYPE_INT32: 31, FieldDescriptor.CPPTYPE_INT64: 63}
_UNSIGNED = {FieldDescriptor.CPPTYPE_UINT32: 32, FieldDescriptor.CPPTYPE_UINT64: 64}
_FLOATS = (FieldDescriptor.CPPTYPE_FLOAT, FieldDescriptor.CPPTYPE_DOUBLE)
_TEXTS = (
    "",
    " ",
    "0",
    "-1",
    "=",
    "\0",
    "a\nb",
    "\x1b[2J",
    "../../../etc/passwd",
    "{{",
    "{{.Node.ID}}",
    '{{range $x := "aaaa"}}{{end}}',
    "é\N{SNOWMAN}\N{PILE OF POO}",
    "\N{RIGHT-TO-LEFT OVERRIDE}x",
    "node.role==manager",
    "sha256:" + "0" * 64,
    "127.0.0.1:0",
    "[::]:99999",
    "9" * 400,
)
_LENGTHS = (63, 64, 65, 255, 256, 4_096, 4_097, 65_536)
_LARGE = (1 << 20, 3 << 20)
_COUNTS = (0, 2, 100, 3_000)
_PLAIN_BY_TYPE = {FieldDescriptor.TYPE_STRING: "v", FieldDescriptor.TYPE_BYTES: b"v"}


def fill_plausibly(message: Any, rng: random.Random, known: Known, depth: int = 0) -> None:
    """Fill a message with random but plausible values, taking IDs and names from `known`."""
    for field in message.DESCRIPTOR.fields:
        if field.name in known and not field.is_repeated and field.message_type is None:
            if known[field.name]:
                setattr(message, field.name, rng.choice(known[field.name]))
        elif rng.random() < 0.5:
            continue
        elif field.message_type is not None:
            if depth < _DEPTH_MAX and not field.is_repeated:
                getattr(message, field.name).SetInParent()
                fill_plausibly(getattr(message, field.name), rng, known, depth + 1)
            elif depth < _DEPTH_MAX and not _is_map(field):
                fill_plausibly(getattr(message, field.name).add(), rng, known, depth + 1)
        elif not field.is_repeated:
            setattr(message, field.name, _small_value(field, rng))


def distort(message: Any, rng: random.Random, large: float = 0.02) -> None:
    """Set one to four fields to extreme values.

    `large` is the probability that a string is 1 MiB or longer.
    """
    for _ in range(rng.choice((1, 1, 2, 4))):
        _distort_one(message, rng, large)


def _distort_one(message: Any, rng: random.Random, large: float) -> None:
    """Set one randomly chosen field, possibly in a nested message, to an extreme value."""
    for _ in range(_DEPTH_MAX):
        if not message.DESCRIPTOR.fields:
            return
        field = rng.choice(message.DESCRIPTOR.fields)
        if _is_map(field):
            _fill_map(getattr(message, field.name), field, rng, large)
            return
        if field.message_type is not None and field.is_repeated:
            items = getattr(message, field.name)
            if not items or rng.random() < 0.2:
                example = items.add()
                _distort_one(example, rng, 0)
                items.extend([example] * rng.choice(_COUNTS if example.ByteSize() < 500 else (2,)))
                return
            message = rng.choice(items)
        elif field.message_type is not None:
            message = getattr(message, field.name)
            message.SetInParent()
        elif field.is_repeated:
            value = extreme_value(field, rng, large)
            count = rng.choice(
                _COUNTS if not hasattr(value, "__len__") or len(value) < 99 else (2,)
            )
            getattr(message, field.name).extend([value] * count)
            return
        else:
            setattr(message, field.name, extreme_value(field, rng, large))
            return


def extreme_value(field: FieldDescriptor, rng: random.Random, large: float = 0.0) -> Any:
    """Return a boundary value or an unusual value for the field's type."""
    kind = field.cpp_type
    if kind in _SIGNED:
        top = 2 ** _SIGNED[kind]
        near = (0, 1, -1, top - 1, -top, min(top - 1, 2**53 + 1), rng.randrange(-top, top))
        return rng.choice((*near, min(top - 1, 100 * 365 * 24 * 3600 * 10**9)))
    if kind in _UNSIGNED:
        top = 2 ** _UNSIGNED[kind]
        return rng.choice((0, 1, 65_535, 65_536, 100_000, top // 2, top - 1, rng.randrange(top)))
    if field.enum_type is not None:
        return rng.choice((*field.enum_type.values_by_number, -1, 7_777, 2**31 - 1))
    if kind in _FLOATS:
        return rng.choice((0.0, -1.0, 1e-30, 3e38, math.inf, -math.inf, math.nan))
    if kind == FieldDescriptor.CPPTYPE_BOOL:
        return rng.random() < 0.5
    text = _extreme_text(rng, large)
    return text.encode() if field.type == FieldDescriptor.TYPE_BYTES else text


def _extreme_text(rng: random.Random, large: float) -> str:
    if rng.random() < large:
        return "x" * rng.choice(_LARGE)
    if rng.random() < 0.3:
        return rng.choice("ax0/.") * rng.choice(_LENGTHS)
    return rng.choice(_TEXTS)


def _fill_map(items: Any, field: FieldDescriptor, rng: random.Random, large: float) -> None:
    assert field.message_type is not None, "a map's entries are messages"
    value_field = field.message_type.fields_by_name["value"]
    keys = [f"k{number}" for number in range(rng.choice(_COUNTS))]
    if value_field.message_type is not None:
        for key in keys:
            items.get_or_create(key)
        _distort_one(items[_extreme_text(rng, 0)], rng, large)
    else:
        items.update(dict.fromkeys(keys, _PLAIN_BY_TYPE.get(value_field.type, 1)))
        items[_extreme_text(rng, 0)] = extreme_value(value_field, rng, large)


def _small_value(field: FieldDescriptor, rng: random.Random) -> Any:
    if field.enum_type is not None:
        return rng.choice(list(field.enum_type.values_by_number))
    if field.type == FieldDescriptor.TYPE_BYTES:
        return b"data"
    by_kind: dict[int, Callable[[], Any]] = {
        FieldDescriptor.CPPTYPE_STRING: lambda: rng.choice(("a", "web", "10.0.0.1", "/data")),
        FieldDescriptor.CPPTYPE_BOOL: lambda: rng.random() < 0.5,
        FieldDescriptor.CPPTYPE_FLOAT: rng.random,
        FieldDescriptor.CPPTYPE_DOUBLE: rng.random,
    }
    return by_kind.get(field.cpp_type, lambda: rng.randrange(4))()


def _is_map(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry
