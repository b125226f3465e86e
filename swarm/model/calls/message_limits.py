"""Apply `swarm.model.limits` to every field of any protobuf message."""

import functools
import heapq
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from swarm.model.limits import (
    DURATION_NS_MAX,
    FORCE_UPDATE_MAX,
    NUMBER_MAX,
    PORT_MAX,
    TIME_NS_MAX,
    FieldLimits,
)
from swarm.model.messages import copy_with
from swarm.model.time.durations import format_duration

_TIMES = ("_at_ns", "timestamp_ns", "since_ns", "until_ns")
# These fields may hold any number. Raft IDs are random, and ulimits are passed straight to the
# kernel.
_ANY_NUMBER = frozenset({"raft_id", "last_raft_id", "soft", "hard"})
_INTEGERS_32 = (FieldDescriptor.CPPTYPE_INT32, FieldDescriptor.CPPTYPE_UINT32)
_FLOATS = (FieldDescriptor.CPPTYPE_FLOAT, FieldDescriptor.CPPTYPE_DOUBLE)


@dataclass(slots=True)
class _Walk:
    """The state of one pass over a message and all its parts."""

    limits: FieldLimits
    items_seen: int = 0
    first_violation: str = ""

    def report_violation(self, path: str, violation: str) -> None:
        self.first_violation = self.first_violation or f"{path}: {violation}"

    def admit_items(self, path: str, count: int, count_max: int) -> int:
        """Count the entries of a list or map, and return how many of them may stay."""
        total_max = self.limits.items_total
        kept = min(count, count_max, total_max - self.items_seen)
        self.items_seen += kept
        if count > count_max:
            self.report_violation(path, f"{count} entries are too many (at most {count_max})")
        elif count > kept:
            self.report_violation(path, f"all lists together are too long (at most {total_max})")
        return kept


# A function that returns a clamped value and an error message. The message is empty if the value
# was already within limits.
_Fit = Callable[[Any], tuple[Any, str]]
# A function that clamps one field of a message and reports any violation.
_Visit = Callable[[Any, Any, str, _Walk], None]


def clamp_message(message: Message, limits: FieldLimits) -> str:
    """Clamp every field of the message to the limits, in place.

    Return a description of the first field that exceeded its limit, or "" if none did.
    """
    walk = _Walk(limits)
    _visit_message(message, "", walk)
    return walk.first_violation


def _visit_message(message: Message, path: str, walk: _Walk) -> None:
    descriptor = message.DESCRIPTOR
    plan = _field_visitors(descriptor, walk.limits)
    for field, value in message.ListFields():
        visit = plan.get(field.name)
        if visit is not None:
            visit(message, value, path, walk)
    bytes_max = walk.limits.message_bytes.get(descriptor.name)
    if bytes_max is not None and (size := message.ByteSize()) > bytes_max:
        whole = path.rstrip(".") or descriptor.name
        walk.report_violation(whole, f"{size} bytes are too many (at most {bytes_max})")
        _shrink_message(message, bytes_max)


def _shrink_message(message: Message, bytes_max: int) -> None:
    """Shrink a message to `bytes_max` by dropping unknown fields, then its largest fields."""
    message.DiscardUnknownFields()
    while message.ByteSize() > bytes_max:
        sizes: dict[str, int] = {}
        for field, _ in message.ListFields():
            rest = copy_with(message)
            rest.ClearField(field.name)
            sizes[field.name] = rest.ByteSize()
        message.ClearField(min(sizes, key=sizes.__getitem__))


@functools.cache
def _field_visitors(descriptor: Descriptor, limits: FieldLimits) -> dict[str, _Visit]:
    """Return a clamping function for each field of the message type that has a limit."""
    visits = {field.name: _visit_of(field, limits) for field in descriptor.fields}
    return {name: visit for name, visit in visits.items() if visit is not None}


def _visit_of(field: FieldDescriptor, limits: FieldLimits) -> _Visit | None:
    if field.is_repeated:
        is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
        return _map_visit(field, limits) if is_map else _list_visit(field, limits)
    name = field.name
    if field.message_type is not None:
        return lambda _, value, path, walk: _visit_message(value, f"{path}{name}.", walk)
    fit = _fit_of(field, limits)
    if fit is None:
        return None

    def visit(message: Any, value: Any, path: str, walk: _Walk) -> None:
        fitting, violation = fit(value)
        if violation:
            walk.report_violation(path + name, violation)
            setattr(message, name, fitting)

    return visit


def _list_visit(field: FieldDescriptor, limits: FieldLimits) -> _Visit:
    fit = None if field.message_type is not None else _fit_of(field, limits)
    items_max = limits.list_items.get(_qualified_name(field), limits.items)

    def visit(_: Any, items: Any, path: str, walk: _Walk) -> None:
        path += field.name
        if (kept := walk.admit_items(path, len(items), items_max)) < len(items):
            del items[kept:]
        if field.message_type is not None:
            path += "."
            for item in items:
                _visit_message(item, path, walk)
        elif fit is not None:
            for number, item in enumerate(items):
                fitting, violation = fit(item)
                if violation:
                    walk.report_violation(path, violation)
                    items[number] = fitting

    return visit


def _map_visit(field: FieldDescriptor, limits: FieldLimits) -> _Visit:
    """Return a function that clamps a map field and drops entries with overlong keys."""
    assert field.message_type is not None, "a map is a list of entries"
    fields = field.message_type.fields_by_name
    fit_key = _fit_of(fields["key"], limits) or _no_limit
    fit_value = _fit_of(fields["value"], limits) or _no_limit

    def visit(_: Any, items: Any, path: str, walk: _Walk) -> None:
        path += field.name
        if (kept := walk.admit_items(path, len(items), limits.items)) < len(items):
            first = {key: items[key] for key in heapq.nsmallest(kept, items)}
            items.clear()
            items.update(first)
        for key, value in list(items.items()):
            _, violation = fit_key(key)
            if violation:
                del items[key]
            else:
                fitting, violation = fit_value(value)
                if violation:
                    items[key] = fitting
            if violation:
                walk.report_violation(path, violation)

    return visit


def _fit_of(field: FieldDescriptor, limits: FieldLimits) -> _Fit | None:
    """Return a function that clamps one value of the field, or None if it has no limit."""
    if field.enum_type is not None:
        known = field.enum_type.values_by_number
        return lambda v: (v, "") if v in known else (0, f"{v} is not a known value")
    if field.cpp_type in _FLOATS:
        return lambda v: (v, "") if math.isfinite(v) else (0.0, f"{v} is not a number")
    if field.cpp_type == FieldDescriptor.CPPTYPE_BOOL:
        return None
    if field.cpp_type == FieldDescriptor.CPPTYPE_STRING:
        if field.type == FieldDescriptor.TYPE_BYTES:
            return functools.partial(_fit_data, limits.data_bytes)
        lengths = limits.text_lengths
        by_name = lengths.get(field.name, limits.text_length)
        return functools.partial(_fit_text, lengths.get(_qualified_name(field), by_name))
    return _fit_number_of(field, limits)


def _fit_number_of(field: FieldDescriptor, limits: FieldLimits) -> _Fit | None:
    name = field.name
    if name in _ANY_NUMBER:
        return None
    if field.cpp_type in _INTEGERS_32:
        is_port = name == "port" or name.endswith("_port")
        if not (limits.strict_numbers and is_port):
            return None
        return functools.partial(_fit_number, 0, PORT_MAX, str)
    most, shown = NUMBER_MAX, str
    if name.endswith(_TIMES):
        most = TIME_NS_MAX
    elif name.endswith("_ns"):
        most, shown = DURATION_NS_MAX, format_duration
    elif name == "force_update":
        most = FORCE_UPDATE_MAX
    return functools.partial(_fit_number, 0 if limits.strict_numbers else -most, most, shown)


def _no_limit(value: Any) -> tuple[Any, str]:
    return value, ""


def _fit_text(length_max: int, text: str) -> tuple[str, str]:
    if len(text) <= length_max:
        return text, ""
    return text[:length_max], f"{len(text)} characters are too many (at most {length_max})"


def _fit_data(bytes_max: int, data: bytes) -> tuple[bytes, str]:
    """Drop oversized binary data entirely, because a truncated copy would be useless."""
    if len(data) <= bytes_max:
        return data, ""
    return b"", f"{len(data)} bytes are too many (at most {bytes_max})"


def _fit_number(least: int, most: int, shown: Callable[[int], str], number: int) -> tuple[int, str]:
    if least <= number <= most:
        return number, ""
    if number > most:
        return most, f"{shown(number)} is too large (at most {shown(most)})"
    return least, f"{shown(number)} is too small (at least {shown(least)})"


def _qualified_name(field: FieldDescriptor) -> str:
    """Return the field's name as "Message.field"."""
    return ".".join(field.full_name.rsplit(".", 2)[1:])
