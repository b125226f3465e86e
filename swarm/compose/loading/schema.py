"""Validate Compose files against the official JSON schema, reporting line numbers."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from difflib import get_close_matches
from functools import cache
from importlib.resources import files
from typing import Any, cast

from jsonschema import Draft202012Validator
from jsonschema.exceptions import ValidationError

from swarm.compose.errors import ComposeError
from swarm.compose.tree import Mapping, locate_path, to_plain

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
    """Raise ComposeError for the first schema violation in the file."""
    found: list[ComposeError] = []
    for error in _root_causes(_load_validator().iter_errors(to_plain(tree))):
        path, name = [*error.absolute_path], _dotted_path(error)
        if error.validator in _UNKNOWN and isinstance(error.instance, dict):
            for key, reason in _describe_unknown_keys(error, name):
                found.append(ComposeError(locate_path(tree, [*path, key]), reason))
        else:
            found.append(ComposeError(locate_path(tree, path), _describe_error(error, name)))
    if found:
        raise min(found, key=lambda error: error.place.line)


@cache
def _load_validator() -> Draft202012Validator:
    vendored = files("swarm.compose") / "vendor" / "compose-spec.json"
    return Draft202012Validator(json.loads(vendored.read_text(encoding="utf-8")))


def _root_causes(errors: Iterable[ValidationError]) -> Iterator[ValidationError]:
    """Yield the most specific schema errors, ignoring duplicate list items that Docker allows."""
    for error in errors:
        if error.validator in _CHOICES and error.context:
            best = _best_match(error)
            yield from [error] if best is error else _root_causes([best])
        elif error.validator != "uniqueItems" or error.absolute_path[-1] in _SETS:
            yield error


def _best_match(error: ValidationError) -> ValidationError:
    """Pick the most specific error from the schema branches that accept the value's type."""
    branches: dict[Any, list[ValidationError]] = {}
    for inner in error.context or []:
        branches.setdefault(inner.schema_path[0], []).append(inner)
    fitting = [
        inner
        for branch in branches.values()
        if not any(i.validator == "type" and not i.path for i in branch)
        for inner in branch
    ]
    return max(fitting, key=lambda inner: len(inner.path)) if fitting else error


def _describe_unknown_keys(error: ValidationError, name: str) -> Iterator[tuple[str, str]]:
    """Yield each key that the schema doesn't allow, with a text for the user."""
    schema = cast("dict[str, Any]", error.schema)
    known = _known_keys(schema)
    patterns = ["^x-", *schema.get("patternProperties", {})]
    where = f"{name}: " if name else ""
    for key in cast("dict[str, Any]", error.instance):
        if key in known or any(re.search(pattern, key) for pattern in patterns):
            continue
        if known:
            # The schema lacks a service's x-domains, and would suggest domainname for it.
            own = ["x-domains"] if "domainname" in known else []
            near = get_close_matches(key, [*known, *own], 1)
            reason = f"unknown key {key}{f'; did you mean {near[0]}?' if near else ''}"
        else:
            reason = f'"{key}" is not a valid name. Use only letters, digits, ".", "_" and "-".'
        yield key, where + reason


def _known_keys(schema: dict[str, Any]) -> set[str]:
    root = cast("dict[str, Any]", _load_validator().schema)
    known = set(schema.get("properties", {}))
    parts: list[dict[str, Any]] = [*schema.get("allOf", [])]
    if "$ref" in schema:
        parts.append(schema)
    for part in parts:
        reference = str(part.get("$ref", "")).removeprefix("#/$defs/")
        known |= _known_keys(root["$defs"][reference]) if reference else _known_keys(part)
    return known


def _describe_error(error: ValidationError, name: str) -> str:
    value = error.instance
    match error.validator:
        case "type":
            return f"{name} must be {' or '.join(_kinds_of([error]))}"
        case "oneOf" | "anyOf":
            kinds = _kinds_of(i for i in error.context if i.validator == "type" and not i.path)
            return f"{name} must be {' or '.join(kinds)}" if kinds else f"{name} is not valid"
        case "enum":
            words = ", ".join(str(word) for word in cast("list[Any]", error.validator_value))
            return f"{name} is {value!r}. Use one of {words}."
        case "required":
            return f"{name}: {error.message.replace('a required property', 'missing')}"
        case "uniqueItems":
            return f"{name} contains the same item twice"
        case _:
            return f"{name}: {error.message}"


def _kinds_of(type_errors: Iterable[ValidationError]) -> list[str]:
    kinds: dict[str, None] = {}
    for error in type_errors:
        wanted = error.validator_value
        for kind in [wanted] if isinstance(wanted, str) else cast("list[str]", wanted):
            kinds[_KINDS.get(kind, kind)] = None
    return list(kinds)


def _dotted_path(error: ValidationError) -> str:
    name = ""
    for step in error.absolute_path:
        name += f"[{step}]" if isinstance(step, int) else f".{step}" if name else step
    return name
