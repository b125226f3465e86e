"""Tests for table output. The expected texts were printed by Docker CLI 28.2."""

from __future__ import annotations

import io
import json
from collections.abc import Mapping
from contextlib import redirect_stdout
from typing import Any

import pytest

from swarm.cli.framework.errors import CliError
from swarm.cli.output.tables import Column, Columns, key_column, print_list, tabulate
from swarm.model.text import truncate_id

COLUMNS: Columns[Mapping[str, object]] = (
    Column("ID", "ID", lambda row: row["ID"], truncate_id),
    key_column("Name", "NAME"),
    key_column("Mode", "MODE"),
    key_column("Replicas", "REPLICAS"),
    key_column("Image", "IMAGE"),
    key_column("Ports", "PORTS"),
    Column("Labels", "LABELS", lambda row: row["Labels"], default=False),
    Column("Label", "", lambda row: row["Label"], default=False),
)
ROWS: list[dict[str, object]] = [
    {
        "ID": "abcdefghijklmnopqrstuvwxy",
        "Name": "web",
        "Mode": "replicated",
        "Replicas": "2/3",
        "Image": "nginx:latest",
        "Ports": "*:8080->80/tcp",
        "Labels": "a=b",
        "Label": lambda name: f"<{name}>",
    },
    {
        "ID": "bbcdefghijklmnopqrstuvwxy",
        "Name": "日本a-very-long-name-here",
        "Mode": "global",
        "Replicas": "2/3",
        "Image": "redis",
        "Ports": "",
        "Labels": "",
        "Label": lambda name: "",
    },
]


def listed(*args: Any, **options: Any) -> str:
    out = io.StringIO()
    with redirect_stdout(out):
        print_list(*args, **options)
    return out.getvalue()


def test_the_default_table() -> None:
    assert listed(ROWS, COLUMNS) == (
        "ID             NAME                        MODE         REPLICAS   IMAGE          PORTS\n"
        "abcdefghijkl   web                         replicated   2/3        nginx:latest   "
        "*:8080->80/tcp\n"
        "bbcdefghijkl   日本a-very-long-name-here   global       2/3        redis          \n"
    )


def test_empty_table_still_has_a_header() -> None:
    assert listed([], COLUMNS[:2]) == "ID        NAME\n"
    assert listed([], COLUMNS, format="json") == ""


def test_quiet_and_no_trunc() -> None:
    assert listed(ROWS, COLUMNS, quiet=True) == "abcdefghijkl\nbbcdefghijkl\n"
    full = listed(ROWS, COLUMNS, quiet=True, no_trunc=True)
    assert full == "abcdefghijklmnopqrstuvwxy\nbbcdefghijklmnopqrstuvwxy\n"
    assert listed(ROWS, COLUMNS, quiet=True, quiet_field="Mode") == "replicated\nglobal\n"
    assert listed(ROWS[:1], COLUMNS, quiet=True, format="{{.Name}}") == "web\n"


def test_json_lines_hold_all_fields_by_name() -> None:
    lines = listed(ROWS, COLUMNS, format="json").splitlines()
    first = json.loads(lines[0])
    assert list(first) == ["ID", "Image", "Labels", "Mode", "Name", "Ports", "Replicas"]
    assert first["ID"] == "abcdefghijkl"
    assert len(lines) == 2
    assert listed(ROWS, COLUMNS, format="{{json .}}").splitlines() == lines


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{{.Name}}", "web\n日本a-very-long-name-here\n"),
        (r"x\ty", "x\ty\nx\ty\n"),
        (
            r"table {{.Name}}\t{{.Image}}",
            (
                "NAME                        IMAGE\n"
                "web                         nginx:latest\n"
                "日本a-very-long-name-here   redis\n"
            ),
        ),
        (
            r"table {{.ID}} {{.Mode | upper}}\t{{json .Ports}}",
            (
                "ID MODE                   PORTS\n"
                'abcdefghijkl REPLICATED   "*:8080->80/tcp"\n'
                'bbcdefghijkl GLOBAL       ""\n'
            ),
        ),
        (
            r'table {{.Label "com.example.team-name"}}\t{{.Labels}}',
            (
                "team name                 LABELS\n"
                "<com.example.team-name>   a=b\n"
                "                          \n"
            ),
        ),
        ("table {{pad .Mode 2 3}}|", "  MODE   |\n  replicated   |\n  global   |\n"),
    ],
)
def test_templates(template: str, expected: str) -> None:
    assert listed(ROWS, COLUMNS, format=template) == expected


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{{.ID", "template parsing error: template: :1: unclosed action"),
        (
            "{{.Foo}}",
            (
                'template parsing error: template: :1:2: executing "" at <.Foo>: '
                'map has no entry for key "Foo"'
            ),
        ),
    ],
)
def test_a_wrong_template_prints_nothing(
    template: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(CliError) as caught:
        print_list(ROWS, COLUMNS, format=template)
    assert caught.value.message == message
    assert caught.value.exit_code == 1
    assert capsys.readouterr().out == ""


def test_column_width_spans_adjacent_lines_with_a_cell() -> None:
    lines = [("a", "b", "c"), ("a long one here", "x"), ("d",), ("e", "f")]
    assert tabulate(lines) == (
        "a                 b         c\na long one here   x\nd\ne         f\n"
    )
