"""Prints lists as Docker's CLI does: as a table, as JSON lines or through a Go template."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from swarm.cli.framework.errors import CliError
from swarm.client import SwarmError
from swarm.gotemplate import Template, TemplateError, to_json
from swarm.model.units import display_width

_MINIMUM_WIDTH = 10
_PADDING = 3
_TABLE = "table"
_JSON = "json"


class Column(NamedTuple):
    """A table column.

    `field` is its key in templates and JSON. `truncate` shortens the value unless `--no-trunc` is
    set. If `default` is False, the default table omits the column.
    """

    field: str
    header: str
    truncate: Callable[[str], str] | None = None
    default: bool = True


def print_list(
    rows: Iterable[Mapping[str, object]],
    columns: Sequence[Column],
    *,
    format: str | None = None,
    quiet: bool = False,
    no_trunc: bool = False,
    quiet_field: str = "ID",
) -> None:
    """Print rows in the given format: "table", "table TEMPLATE", "json" or a template.

    With `quiet` and the default format, print only `quiet_field`. If the template is invalid, raise
    CliError and print nothing.
    """
    shown = [_truncate_row(row, columns, no_trunc) for row in rows]
    chosen = format or _TABLE
    if chosen == _JSON:
        text = "".join(f"{to_json(row)}\n" for row in shown)
    elif chosen == _TABLE and quiet:
        text = "".join(f"{row.get(quiet_field, '')}\n" for row in shown)
    elif chosen == _TABLE:
        fields = [column.field for column in columns if column.default]
        headers = [column.header for column in columns if column.default]
        text = tabulate([headers, *([_to_cell(row.get(f)) for f in fields] for row in shown)])
    elif chosen.startswith(_TABLE):
        text = _table_by_template(chosen.removeprefix(_TABLE), shown, columns)
    else:
        text = "".join(f"{line}\n" for line in _lines_by_template(chosen, shown))
    sys.stdout.write(text)


def tabulate(lines: Iterable[Sequence[str]]) -> str:
    """Align cells in columns like Docker's tabwriter.

    Columns have 3 spaces of padding and a minimum width of 10. The last cell in a line isn't
    padded. As in Go, a line with fewer cells resets the widths of the columns that it lacks.
    """
    table = [list(line) for line in lines]
    widths = _column_widths(table)
    text: list[str] = []
    for line, line_widths in zip(table, widths, strict=True):
        for cell, width in zip(line, line_widths, strict=False):
            text.append(cell + " " * (width - display_width(cell)))
        text.append(line[-1] if line else "")
        text.append("\n")
    return "".join(text)


def _column_widths(table: Sequence[Sequence[str]]) -> list[list[int]]:
    """Return the padded cell widths of each line, excluding its last cell."""
    widths: list[list[int]] = [[] for _ in table]
    for column in range(max(map(len, table), default=0) - 1):
        is_padded = [column < len(line) - 1 for line in table]
        for padded, group in groupby(range(len(table)), key=is_padded.__getitem__):
            if padded:
                rows = list(group)
                widest = max(display_width(table[row][column]) for row in rows)
                for row in rows:
                    widths[row].append(max(widest + _PADDING, _MINIMUM_WIDTH))
    return widths


def _truncate_row(
    row: Mapping[str, object], columns: Sequence[Column], no_trunc: bool
) -> Mapping[str, object]:
    """Return the row with its keys sorted and its long values truncated."""
    shown = {field: row[field] for field in sorted(row)}
    for column in () if no_trunc else columns:
        value = shown.get(column.field)
        if column.truncate is not None and isinstance(value, str):
            shown[column.field] = column.truncate(value)
    return shown


def _to_cell(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def _parse_template(source: str) -> Template:
    unescaped = source.strip(" ").replace("\\t", "\t").replace("\\n", "\n")
    try:
        return Template.parse(unescaped)
    except TemplateError as error:
        raise _bad_template(error) from error


def _lines_by_template(source: str, rows: Sequence[Mapping[str, object]]) -> list[str]:
    template = _parse_template(source)
    try:
        return [template.render(row, strict=True) for row in rows]
    except TemplateError as error:
        raise _bad_template(error) from error


def _bad_template(error: TemplateError) -> SwarmError:
    return CliError(f"template parsing error: {error}")


def _table_by_template(
    source: str, rows: Sequence[Mapping[str, object]], columns: Sequence[Column]
) -> str:
    lines = [_render_header(source, columns), *_lines_by_template(source, rows)]
    return tabulate(cells.split("\t") for line in lines for cells in line.split("\n"))


def _render_header(source: str, columns: Sequence[Column]) -> str:
    """Render the header row of a table template. Functions such as `lower` leave headers as is."""
    headers: dict[str, object] = {column.field: column.header for column in columns}
    headers["Label"] = _label_header
    functions: dict[str, Callable[..., Any]] = dict.fromkeys(_SHAPING_FUNCTIONS, _first_text)
    try:
        return _parse_template(source).render(headers, functions=functions)
    except TemplateError:
        return ""


_SHAPING_FUNCTIONS = ("json", "split", "join", "title", "lower", "upper", "truncate")


def _first_text(*arguments: Any) -> str:
    """Return the first argument as a string.

    Table headers use this in place of template functions, so that column titles stay unchanged.
    """
    return str(arguments[0]) if arguments else ""


def _label_header(name: str) -> str:
    """Return the header for a label column, such as "team name" for "com.example.team-name"."""
    return name.rpartition(".")[2].replace("-", " ").replace("_", " ")
