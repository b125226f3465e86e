"""Renders a list's rows and header through the Go template given with `--format`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from swarm.cli.framework.errors import CliError
from swarm.client import SwarmError
from swarm.gotemplate import Template, TemplateError

_SHAPING_FUNCTIONS = ("json", "split", "join", "title", "lower", "upper", "truncate")


def _parse_template(source: str) -> Template:
    unescaped = source.strip(" ").replace("\\t", "\t").replace("\\n", "\n")
    try:
        return Template.parse(unescaped)
    except TemplateError as error:
        raise _bad_template(error) from error


def render_rows(source: str, rows: Sequence[Mapping[str, object]]) -> list[str]:
    template = _parse_template(source)
    try:
        return [template.render(row, strict=True) for row in rows]
    except TemplateError as error:
        raise _bad_template(error) from error


def _bad_template(error: TemplateError) -> SwarmError:
    return CliError(f"template parsing error: {error}")


def render_header(source: str, header_by_field: Mapping[str, str]) -> str:
    """Render the header row of a table template. Functions such as `lower` leave headers as is."""
    headers: dict[str, object] = {**header_by_field, "Label": _label_header}
    functions: dict[str, Callable[..., Any]] = dict.fromkeys(_SHAPING_FUNCTIONS, _first_text)
    try:
        return _parse_template(source).render(headers, functions=functions)
    except TemplateError:
        return ""


def _first_text(*arguments: Any) -> str:
    """Return the first argument as a string.

    Table headers use this in place of template functions, so that column titles stay unchanged.
    """
    return str(arguments[0]) if arguments else ""


def _label_header(name: str) -> str:
    """Return the header for a label column, such as "team name" for "com.example.team-name"."""
    return name.rpartition(".")[2].replace("-", " ").replace("_", " ")
