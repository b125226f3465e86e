"""Prints lists as Docker's CLI does: as a table, as JSON lines or through a Go template."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import groupby
from operator import itemgetter
from typing import Generic, TypeVar

from swarm.cli.output.row_templates import render_lines
from swarm.model.gotemplate import to_json
from swarm.model.text import display_width
from swarm.model.time.durations import NS_PER_SECOND, format_duration, human_duration

Item = TypeVar("Item")

_MINIMUM_WIDTH = 10
_PADDING = 3
_TABLE = "table"
_JSON = "json"


@dataclass(frozen=True)
class Column(Generic[Item]):
    """A table column.

    `field` is its key in templates and JSON, and `read` returns its value for an item. `truncate`
    shortens the value unless `--no-trunc` is set. If `default` is False, the default table omits
    the column.
    """

    field: str
    header: str
    read: Callable[[Item], object]
    truncate: Callable[[str], str] | None = None
    default: bool = True

    def hide_if_empty(self, items: Iterable[Item]) -> Column[Item]:
        """Return a column that the default table has only if one of the items has a value."""
        return replace(self, default=any(map(self.read, items)))


Columns = Sequence[Column[Item]]


def key_column(field: str, header: str) -> Column[Mapping[str, object]]:
    """Return a column for items that map fields to their values."""
    return Column(field, header, itemgetter(field))


def print_list(
    items: Iterable[Item],
    columns: Columns[Item],
    *,
    format: str | None = None,
    quiet: bool = False,
    no_trunc: bool = False,
    quiet_field: str = "ID",
) -> None:
    """Print items in the given format: "table", "table TEMPLATE", "json" or a template.

    With `quiet` and the default format, print only `quiet_field`. If the template is invalid, raise
    CliError and print nothing.
    """
    by_field = sorted(columns, key=lambda column: column.field)
    shown = [_read_row(item, by_field, no_trunc) for item in items]
    if format and format != _TABLE:
        text = _format_rows(format, shown, columns)
    elif quiet:
        text = "".join(f"{row.get(quiet_field, '')}\n" for row in shown)
    else:
        fields = [column.field for column in columns if column.default]
        headers = [column.header for column in columns if column.default]
        text = tabulate([headers, *([_to_cell(row.get(f)) for f in fields] for row in shown)])
    sys.stdout.write(text)


def _format_rows(format: str, rows: Sequence[Mapping[str, object]], columns: Columns[Item]) -> str:
    """Return the rows as JSON lines, or rendered through a template."""
    if format == _JSON:
        return "".join(f"{to_json(row)}\n" for row in rows)
    if not format.startswith(_TABLE):
        return "".join(f"{line}\n" for line in render_lines(format, rows))
    header_by_field = {column.field: column.header for column in columns}
    lines = render_lines(format.removeprefix(_TABLE), rows, header_by_field)
    return tabulate(cells.split("\t") for line in lines for cells in line.split("\n"))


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


def _read_row(item: Item, columns: Columns[Item], no_trunc: bool) -> Mapping[str, object]:
    """Return an item's values by field, with the long ones truncated."""
    row: dict[str, object] = {}
    for column in columns:
        value = row[column.field] = column.read(item)
        if column.truncate and not no_trunc and isinstance(value, str):
            row[column.field] = column.truncate(value)
    return row


def _to_cell(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def label_columns(labels_of: Callable[[Item], Mapping[str, str]]) -> Columns[Item]:
    """Return the columns for `{{.Labels}}` and `{{.Label "name"}}` in --format templates."""

    def join_labels(item: Item) -> str:
        return ",".join(f"{key}={value}" for key, value in sorted(labels_of(item).items()))

    def look_up_in(item: Item) -> Callable[[str], str]:
        return lambda name: labels_of(item).get(name, "")

    return (
        Column("Labels", "LABELS", join_labels, default=False),
        Column("Label", "", look_up_in, default=False),
    )


def failed_times(failures: int, since_ns: int) -> str:
    """Return a text such as "failed 4,312 times since 23:14", with the date if that is long ago."""
    since = datetime.fromtimestamp(since_ns // NS_PER_SECOND).astimezone()
    is_recent = datetime.now().astimezone() - since < timedelta(days=1)
    return f"failed {failures:,} times since {since:{'%H:%M' if is_recent else '%Y-%m-%d %H:%M'}}"


def time_left(until_ns: int) -> str:
    """Return the time until `until_ns` in whole seconds, such as "40s"."""
    seconds = -(-max(0, until_ns - time.time_ns()) // NS_PER_SECOND)
    return format_duration(seconds * NS_PER_SECOND)


def time_ago(unix_ns: int) -> str:
    return f"{human_duration(max(time.time_ns() - unix_ns, 0))} ago"


def in_utc(unix_ns: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime(unix_ns // NS_PER_SECOND))
