"""Convert protobuf messages to and from Docker's JSON format.

`schema.py` defines how field names map to JSON keys. As in Docker's Go types, the name and labels
in `annotations` are flattened into the enclosing object.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, NamedTuple, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarm import api
from swarm.model.docker import json_values as values
from swarm.model.docker import schema
from swarm.model.docker.enum_names import EnumNames
from swarm.model.docker.json_values import ApiError, Json

M = TypeVar("M", bound=Message)

_INTEGER_BITS = {FieldDescriptor.CPPTYPE_INT32: 31, FieldDescriptor.CPPTYPE_UINT32: 32}


@dataclass(frozen=True, slots=True)
class _Converter:
    """The functions that convert one field to JSON and back."""

    encode: Callable[[Any], Any]
    decode: Callable[[Json, str], Any]


class JsonField(NamedTuple):
    """A protobuf field together with its JSON key and conversion functions."""

    descriptor: FieldDescriptor
    options: schema.Field
    key: str
    always: bool
    converter: _Converter


class _Layout(NamedTuple):
    """The JSON fields of a message type, arranged so that its unset ones cost nothing."""

    has_annotations: bool
    # These are in output order.
    fields: Sequence[JsonField | schema.Constant]
    # The others hold positions in `fields`.
    position_by_descriptor: Mapping[FieldDescriptor, int]
    # Each key is the first part of a path, in lower case.
    positions_by_key: Mapping[str, Sequence[int]]
    always_written: frozenset[int]
    always_read: frozenset[int]


def to_json(message: Any) -> Json:
    """Convert a protobuf message to Docker Engine API JSON."""
    layout = _resolve_layout(message.DESCRIPTOR.name)
    result = to_json(message.annotations) if layout.has_annotations else {}
    find_position = layout.position_by_descriptor.get
    present = {find_position(descriptor, -1): value for descriptor, value in message.ListFields()}
    present.pop(-1, None)
    for position in sorted(layout.always_written.union(present)):
        field = layout.fields[position]
        if isinstance(field, schema.Constant):
            _set_nested(result, field.key, field.value)
            continue
        if (value := present.get(position)) is None:
            value = getattr(message, field.options.name)
            value = field.options.default or value if field.descriptor.has_presence else value
        _set_nested(result, field.key, field.converter.encode(value))
    return result


def from_json(message_type: type[M], source: Json) -> M:
    """Build a protobuf message from Docker's JSON, or raise ApiError.

    As in Go, keys are case-insensitive and unknown keys are ignored.
    """
    for path in schema.UNSUPPORTED_KEYS.get(message_type, ()):
        parent, key = find_parent(source, path)
        values.reject_keys(parent, (key,))
    layout = _resolve_layout(message_type.DESCRIPTOR.name)
    fields: dict[str, Any] = {}
    if layout.has_annotations:
        fields["annotations"] = from_json(api.Annotations, source)
    sent = [layout.positions_by_key.get(key.lower(), ()) for key in source]
    for position in sorted(layout.always_read.union(*sent)):
        field = layout.fields[position]
        parent, key = find_parent(source, field.key)
        if isinstance(field, schema.Constant):
            if (text := values.get_text(parent, key)) not in ("", field.value):
                raise ApiError(f"{key} {text} is not supported yet")
        elif _is_required(field) or values.get_value(parent, key) is not None:
            fields[field.options.name] = field.converter.decode(parent, key)
        elif _has_plain_default(field):
            fields[field.options.name] = field.options.default
    return message_type(**fields)


def _is_required(field: JsonField) -> bool:
    return field.always and field.descriptor.message_type is not None


def _has_plain_default(field: JsonField) -> bool:
    return bool(field.options.default) and not field.descriptor.has_presence


def walk_fields(message_name: str) -> Iterator[JsonField]:
    """Yield the JSON fields of a message type and of all the types nested in it."""
    for field in _resolve_layout(message_name).fields:
        if isinstance(field, JsonField):
            yield field
            nested = field.descriptor.message_type
            if nested and not is_map(field.descriptor) and nested.name != "GenericResource":
                yield from walk_fields(nested.name)


def is_map(field: FieldDescriptor) -> bool:
    entry = field.message_type
    return entry is not None and set(entry.fields_by_name) == {"key", "value"}


def _set_nested(target: Json, path: str, value: object) -> None:
    while "." in path:
        parent, _, path = path.partition(".")
        target = target.setdefault(parent, {})
    target[path] = value


def find_parent(source: Json, path: str) -> tuple[Json, str]:
    """Follow a dotted path, and return the innermost object and the last key."""
    while "." in path:
        parent, _, path = path.partition(".")
        source = values.get_object(source, parent) or {}
    return source, path


@cache
def _resolve_layout(message_name: str) -> _Layout:
    message_type = getattr(api, message_name)
    fields = _list_fields(message_type)
    bound = {number: one for number, one in enumerate(fields) if isinstance(one, JsonField)}
    positions_by_key: dict[str, list[int]] = {}
    for number, field in enumerate(fields):
        positions_by_key.setdefault(field.key.partition(".")[0].lower(), []).append(number)
    return _Layout(
        "annotations" in message_type.DESCRIPTOR.fields_by_name,
        fields,
        {field.descriptor: number for number, field in bound.items()},
        positions_by_key,
        frozenset(n for n in range(len(fields)) if n not in bound or bound[n].always),
        frozenset(n for n, one in bound.items() if _is_required(one) or _has_plain_default(one)),
    )


def _list_fields(message_type: Any) -> list[JsonField | schema.Constant]:
    """Return the JSON fields of a protobuf message type, in output order."""
    unlisted = {field.name: field for field in message_type.DESCRIPTOR.fields}
    layout: list[JsonField | schema.Constant] = []
    for entry in schema.LAYOUTS.get(message_type, ()):
        if isinstance(entry, schema.Constant):
            layout.append(entry)
        else:
            options = schema.Field(entry) if isinstance(entry, str) else entry
            layout.append(_bind_field(unlisted.pop(options.name), options))
    skipped = ("annotations", *schema.HIDDEN_FIELDS.get(message_type, ()))
    return layout + [
        _bind_field(field, schema.Field(name))
        for name, field in unlisted.items()
        if name not in skipped
    ]


def _bind_field(field: FieldDescriptor, options: schema.Field) -> JsonField:
    key = "".join(schema.SPELLINGS.get(word, word.title()) for word in field.name.split("_"))
    # Never omit enum fields, because even the zero value is a non-empty string in Docker's JSON.
    always = options.always or (field.enum_type is not None and not field.is_repeated)
    convert = _repeated_converter if field.is_repeated else _single_converter
    return JsonField(field, options, options.key or key, always, convert(field, options))


def _repeated_converter(field: FieldDescriptor, options: schema.Field) -> _Converter:
    if is_map(field):
        return _Converter(values.map_to_json, values.get_map)
    if options.split:
        return _Converter(lambda texts: [text.split("=", 1) for text in texts], _get_joined)
    if field.type == field.TYPE_STRING:
        return _Converter(list[str], values.get_texts)
    if field.message_type is api.GenericResource.DESCRIPTOR:
        return _Converter(generic_to_json, _get_generic)
    single = _single_converter(field, options)
    get_items = values.get_objects if field.message_type else values.get_list
    return _Converter(
        lambda items: [single.encode(item) for item in items],
        lambda source, key: [single.decode({key: item}, key) for item in get_items(source, key)],
    )


def _get_joined(source: Json, key: str) -> list[str]:
    """Read a list such as [["exec"], ["uid", "1"]] as ["exec", "uid=1"]."""
    return ["=".join(values.get_texts({key: item}, key)) for item in values.get_list(source, key)]


def _single_converter(field: FieldDescriptor, options: schema.Field) -> _Converter:
    if field.message_type is not None:
        nested: type[Message] = getattr(api, field.message_type.name)
        return _Converter(
            to_json, lambda source, key: from_json(nested, values.get_object(source, key) or {})
        )
    if field.enum_type is not None:
        names = EnumNames[int](getattr(api, field.enum_type.name))
        default = names.name_of(options.default)
        return _Converter(
            names.name_of,
            lambda source, key: names.value_of(values.get_text(source, key) or default),
        )
    if options.quoted:
        return _Converter(str, values.get_quoted_int)
    bits = _INTEGER_BITS.get(field.cpp_type, 63)
    integer = _Converter(int, partial(values.get_int, low=options.minimum, bits=bits))
    return {
        field.TYPE_STRING: _Converter(str, values.get_text),
        field.TYPE_BOOL: _Converter(bool, values.get_bool),
        field.TYPE_FLOAT: _Converter(values.float32, values.get_float),
        field.TYPE_DOUBLE: _Converter(float, values.get_float),
        field.TYPE_BYTES: _Converter(values.to_base64, values.get_bytes),
    }.get(field.type, integer)


def generic_to_json(resources: Iterable[api.GenericResource]) -> list[Json]:
    """Convert generic resources, such as GPUs, to Docker's GenericResources list."""
    shown: list[Json] = []
    for resource in resources:
        if resource.names:
            shown += [
                {"NamedResourceSpec": {"Kind": resource.kind, "Value": name}}
                for name in resource.names
            ]
        else:
            spec = {"Kind": resource.kind, "Value": resource.count}
            shown.append({"DiscreteResourceSpec": spec})
    return shown


def _get_generic(source: Json, key: str) -> list[api.GenericResource]:
    counted: list[api.GenericResource] = []
    named: dict[str, api.GenericResource] = {}
    for item in values.get_objects(source, key):
        discrete = values.get_object(item, "DiscreteResourceSpec")
        name = values.get_object(item, "NamedResourceSpec")
        if discrete is not None:
            kind, count = values.get_text(discrete, "Kind"), values.get_int(discrete, "Value")
            counted.append(api.GenericResource(kind=kind, count=count))
        elif name is not None:
            kind = values.get_text(name, "Kind")
            named.setdefault(kind, api.GenericResource(kind=kind))
            named[kind].names.append(values.get_text(name, "Value"))
    return [*named.values(), *counted]
