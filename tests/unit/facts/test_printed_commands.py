"""Each `swarmctl …` that the product prints is accepted by the real parser."""

import ast
import re
import shlex
from collections.abc import Iterator

import click
import pytest

from swarm.cli.framework.errors import CliError
from swarm.cli.main import cli
from tests.support.paths import ROOT

# This stands for each value that an f-string fills in.
VALUE = "1"
QUOTED = re.compile(r"[`']swarmctl (?!\()([^`'\n]+(?:'\S+'[^`'\n]+)?)[`']")
# These lines print the help, or their command or a flag is filled in too.
TEMPLATE = re.compile(r"^(node )?1|help|update 1 1|-p 1$|\{")


def list_texts() -> Iterator[str]:
    for path in (ROOT / "swarm").rglob("*.py"):
        source = path.read_text()
        nodes = list(ast.walk(ast.parse(source))) if "swarmctl " in source else []
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        parts = {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
        for node in set(nodes) - docstrings - parts:
            if isinstance(node, ast.JoinedStr):
                texts = (p.value if isinstance(p, ast.Constant) else VALUE for p in node.values)
                yield "".join(texts)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value


def find_fault(line: str) -> str:
    """Return the parser's complaint, or "". A line without values may only name a command."""
    words = shlex.split(line.partition(" <")[0])
    command, context = cli, None
    try:
        while isinstance(command, click.Group) and words:
            context = command.make_context("swarmctl", words, context)
            rest = [*context._protected_args, *context.args]
            _, command, words = command.resolve_command(context, rest)
        if not all(word.startswith("-") for word in words):
            command.make_context("swarmctl", words, context)
    except CliError as error:
        return error.message.splitlines()[0]
    flags = {name for parameter in command.params for name in parameter.opts}
    named = (word for word in words if word.startswith("-"))
    return next((f"unknown flag: {word}" for word in named if word not in flags), "")


def test_each_printed_command_is_accepted() -> None:
    lines = {line for text in list_texts() for line in QUOTED.findall(text)}
    assert len(lines) > 100
    faults = {line: find_fault(line) for line in lines if not TEMPLATE.search(line)}
    assert {line: fault for line, fault in faults.items() if fault} == {}


@pytest.mark.parametrize("line", ["node kick n1", "node rm --now", "backup target add offsite"])
def test_wrong_command_is_noticed(line: str) -> None:
    assert find_fault(line)
