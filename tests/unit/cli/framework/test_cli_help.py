"""Tests for the conventions that all help texts follow."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click
import pytest

from swarm.cli.framework.help import example_of
from swarm.cli.main import cli, main
from swarm.node.main import command as swarmd

COLUMNS = 80


def visible(command: click.Command, path: str) -> Iterator[tuple[str, click.Command]]:
    """Yield a command and all its subcommands, each with its full command path."""
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            if not child.hidden:
                yield from visible(child, f"{path} {name}")


COMMANDS = dict([*visible(cli, "swarmctl"), *visible(swarmd, "swarmd")])


def test_each_command_has_an_example() -> None:
    assert [path for path in COMMANDS if not example_of(path)] == []


@pytest.mark.parametrize("path", COMMANDS)
def test_examples_fit_a_terminal(path: str) -> None:
    comment, command = example_of(path).split("\n")
    assert comment.startswith("# ")
    assert max(len(comment), len(command)) <= COLUMNS - len("  ")


def test_help_has_no_semicolons() -> None:
    texts = {path: [command.help] for path, command in COMMANDS.items()}
    for path, command in COMMANDS.items():
        texts[path] += [flag.help for flag in command.params if isinstance(flag, click.Option)]
    assert [(path, text) for path in texts for text in texts[path] if ";" in (text or "")] == []


def test_first_page_names_at_most_30_real_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    page = capsys.readouterr().out
    entries = re.findall(r"(?m)^  (\w.*?)(?: https)?  ", page)  # "https" is an argument
    assert {"init", "stack deploy", "service", "node", "join-token", "local"} <= set(entries)
    assert [entry for entry in entries if f"swarmctl {entry}" not in COMMANDS] == []
    assert len(re.findall(r"(?m)^  |^.*swarmctl", page)) <= 30
    assert max(map(len, page.splitlines())) < COLUMNS
    assert "'swarmctl help --all'" in page


@pytest.mark.parametrize("flag", ["--all", "-a"])
def test_help_all_lists_every_command(flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", flag]) == 0
    page = capsys.readouterr().out
    listed = {f"swarmctl {name}" for name in re.findall(r"(?m)^  (?!swarmctl)(\w\S*) ", page)}
    assert listed == {path for path in COMMANDS if path.count(" ") == 1 and "swarmctl" in path}
    assert "--tlsverify" in page
