"""Validate a Compose project against the official JSON schema, reporting line numbers."""

from __future__ import annotations

import json
import re
from difflib import get_close_matches
from functools import cache
from importlib.resources import files
from itertools import chain
from typing import Any, cast

from jsonschema_rs import Draft202012Validator, ValidationError

from swarm.compose.errors import ComposeError
from swarm.compose.tree import Mapping, format_path, locate_path, to_plain

_UNKNOWN = ("additionalProperties", "unevaluatedProperties")
# Like Docker, we reject duplicates in these lists and tolerate them in all others.
_SETS = ("external_links", "group_add", "security_opt", "volumes_from")
_KINDS = {
    "object": "a mapping",
    "array": "a list",
    "string": "a string",
    "integer": "an integer",
    "number": "a number",
    "boolean": "true or false",
    "null": "nothing",
}


def check(tree: Mapping) -> None:
    """Raise ComposeError for a violation of the schema."""
    try:
        # Listing all violations could take gigabytes, so this stops at the first.
        _load_validator().validate(to_plain(tree))
    except ValidationError as error:
        path = error.instance_path
        if error.kind.name not in _UNKNOWN:
            raise ComposeError(locate_path(tree, path), _describe_error(error)) from None
        unknown: list[str] = error.kind.as_dict()["unexpected"]
        key = min(unknown, key=lambda key: locate_path(tree, [*path, key]).line)
        raise ComposeError(locate_path(tree, [*path, key]), _describe_key(error, key)) from None


@cache
def _load_validator() -> Draft202012Validator:
    return Draft202012Validator(_load_schema())


@cache
def _load_schema() -> dict[str, Any]:
    content = (files("swarm.compose") / "vendor" / "compose-spec.json").read_bytes()
    schema = json.loads(content)
    _adapt_rules(schema, schema["$defs"], "")
    return schema


def _adapt_rules(rules: Any, definitions: dict[str, Any], name: str) -> None:
    """Make the rules for the key `name` as tolerant as Docker, and their errors precise."""
    if not isinstance(rules, dict):
        return
    own = cast("dict[str, Any]", rules)
    if name not in _SETS:
        own.pop("uniqueItems", None)
    # An unset variable may leave an empty name in a list of NAME=VALUE.
    if ".+" in (patterns := own.get("patternProperties", {})):
        patterns[""] = patterns.pop(".+")
    # Each alternative has its own type. An error then names the value inside it that is wrong.
    if choices := own.pop("oneOf", None):
        types = [_list_types(definitions.get(_name_definition(one), one)) for one in choices]
        own["type"] = list(chain(*types))
        own["allOf"] = [
            {"if": {"type": kinds}, "then": one} for kinds, one in zip(types, choices, strict=True)
        ]
    for key, value in own.items():
        for inner in cast("list[Any]", value) if isinstance(value, list) else [value]:
            _adapt_rules(inner, definitions, key)


def _list_types(rules: dict[str, Any]) -> list[str]:
    return [rules["type"]] if isinstance(rules["type"], str) else rules["type"]


def _name_definition(rules: dict[str, Any]) -> str:
    return rules.get("$ref", "").removeprefix("#/$defs/")


def _find_rules(error: ValidationError) -> dict[str, Any]:
    """Return the part of the schema that has the violated keyword."""
    rules: Any = _load_schema()
    for step in error.schema_path[:-1]:
        rules = rules[step]
    return rules


def _known_keys(rules: dict[str, Any]) -> set[str]:
    known = set(rules.get("properties", {}))
    for part in rules.get("allOf", []):
        known |= _known_keys(part)
    if "$ref" in rules:
        known |= _known_keys(_load_schema()["$defs"][_name_definition(rules)])
    return known


def _describe_key(error: ValidationError, key: str) -> str:
    # The key may be a misplaced NAME=VALUE with a password.
    key = re.sub("=.+", "=...", key, flags=re.DOTALL)
    where = f"{name}: " if (name := format_path(error.instance_path)) else ""
    if not (known := _known_keys(_find_rules(error))):
        return f'{where}"{key}" is not a valid name. Use only letters, digits, ".", "_" and "-".'
    # The schema lacks a service's x-domains, and would suggest domainname for it.
    own = ["x-domains"] if "domainname" in known else []
    near = get_close_matches(key, [*known, *own], 1)
    return f"{where}unknown key {key}{f'; did you mean {near[0]}?' if near else ''}"


def _describe_error(error: ValidationError) -> str:
    name, details = format_path(error.instance_path), error.kind.as_dict()
    match error.kind.name:
        case "type":
            kinds = (_KINDS[kind] for kind in _list_types(_find_rules(error)))
            return f"{name} must be {' or '.join(kinds)}"
        case "anyOf":
            return f"{name} is not valid"
        case "enum":
            return f"{name} is {error.instance!r}. Use one of {', '.join(details['options'])}."
        case "required":
            return f"{name}: {details['property']!r} is missing"
        case "uniqueItems":
            return f"{name} contains the same item twice"
        case _:
            return f"{name}: {error.message}"
