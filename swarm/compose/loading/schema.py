"""Validate a Compose project against the official JSON schema, reporting line numbers."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from difflib import get_close_matches
from functools import cache, partial
from importlib.resources import files
from typing import Any

from jsonschema_rs import Draft202012Validator, ValidationError

from swarm.compose.errors import ComposeError, Place
from swarm.compose.tree import Mapping, format_path, locate_path, to_plain

_UNKNOWN = ("additionalProperties", "unevaluatedProperties")
_CHOICES = ("oneOf", "anyOf")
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
    """Raise ComposeError for the schema violation with the lowest line number."""
    found: list[tuple[Place, Callable[[], str]]] = []
    for error in _root_causes(_load_validator().iter_errors(to_plain(tree))):
        path = error.instance_path
        if error.kind.name not in _UNKNOWN:
            found.append((locate_path(tree, path), partial(_describe_error, error)))
            continue
        found += [
            (locate_path(tree, [*path, key]), partial(_describe_key, error, key))
            for key in _list_unknown_keys(error)
        ]
    if found:
        place, describe = min(found, key=lambda one: one[0].line)
        raise ComposeError(place, describe())


@cache
def _load_schema() -> dict[str, Any]:
    return json.loads((files("swarm.compose") / "vendor" / "compose-spec.json").read_bytes())


@cache
def _load_validator() -> Draft202012Validator:
    return Draft202012Validator(_load_schema())


def _root_causes(errors: Iterable[ValidationError]) -> Iterator[ValidationError]:
    """Yield the most specific schema errors, ignoring duplicate list items that Docker allows."""
    for error in errors:
        if fitting := _list_fitting_branches(error):
            yield from _root_causes(max(fitting, key=_measure_depth))
        elif error.kind.name != "uniqueItems" or error.instance_path[-1] in _SETS:
            yield error


def _list_branches(error: ValidationError) -> list[list[ValidationError]]:
    """Return the errors of each alternative that the schema offers for a value."""
    return error.kind.as_dict().get("context", []) if error.kind.name in _CHOICES else []


def _list_fitting_branches(error: ValidationError) -> list[list[ValidationError]]:
    """Return the errors of the alternatives that accept the value's type."""
    return [
        branch
        for branch in _list_branches(error)
        if branch and not any(_is_wrong_type(inner, error) for inner in branch)
    ]


def _is_wrong_type(inner: ValidationError, outer: ValidationError) -> bool:
    return inner.kind.name == "type" and inner.instance_path == outer.instance_path


def _measure_depth(branch: list[ValidationError]) -> int:
    return max(len(error.instance_path) for error in branch)


def _find_rules(error: ValidationError) -> dict[str, Any]:
    """Return the part of the schema that has the violated keyword."""
    rules: Any = _load_schema()
    for step in error.schema_path[:-1]:
        rules = rules[step]
    return rules


def _list_unknown_keys(error: ValidationError) -> list[str]:
    rules = _find_rules(error)
    known, patterns = _known_keys(rules), ["^x-", *rules.get("patternProperties", {})]
    if ".+" in patterns:
        return []  # An unset variable has left an empty name in a list of NAME=VALUE.
    return [
        key
        for key in error.kind.as_dict()["unexpected"]
        if key not in known and not any(re.search(pattern, key) for pattern in patterns)
    ]


def _known_keys(rules: dict[str, Any]) -> set[str]:
    known = set(rules.get("properties", {}))
    for part in rules.get("allOf", []):
        known |= _known_keys(part)
    if "$ref" in rules:
        known |= _known_keys(_load_schema()["$defs"][rules["$ref"].removeprefix("#/$defs/")])
    return known


def _describe_key(error: ValidationError, key: str) -> str:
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
            return f"{name} must be {' or '.join(_kinds_of([error]))}"
        case "oneOf" | "anyOf":
            inner = (one for branch in _list_branches(error) for one in branch)
            kinds = _kinds_of(one for one in inner if _is_wrong_type(one, error))
            return f"{name} must be {' or '.join(kinds)}" if kinds else f"{name} is not valid"
        case "enum":
            return f"{name} is {error.instance!r}. Use one of {', '.join(details['options'])}."
        case "required":
            return f"{name}: {details['property']!r} is missing"
        case "uniqueItems":
            return f"{name} contains the same item twice"
        case _:
            return f"{name}: {error.message}"


def _kinds_of(type_errors: Iterable[ValidationError]) -> list[str]:
    kinds: dict[str, None] = {}
    for error in type_errors:
        wanted = _find_rules(error)["type"]
        for kind in [wanted] if isinstance(wanted, str) else wanted:
            kinds[_KINDS[kind]] = None
    return list(kinds)
