"""The `--plan` and `--check-index` flags of commands that change services and nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import STRING, UINT, docker_bool_option

Command = Callable[..., Any]


def plan_flags(command: Command) -> Command:
    """Add --plan, --check-index and --format to a command."""
    for decorate in (
        docker_bool_option(
            "--plan",
            help="Show what would change, without changing it (exit code 2: changes)",
        ),
        click.option(
            "--check-index",
            type=UINT,
            help="Fail if anything changed since --plan printed this index",
        ),
        click.option("--format", type=STRING, help='Set the format of --plan ("json")'),
    ):
        command = decorate(command)
    return command


def check_format(plan: bool, format: str | None) -> None:  # noqa: A002 - the flag's name
    """Raise CliError if --format is given without --plan or isn't "json"."""
    if format is not None and not plan:
        raise CliError("--format goes with --plan", EXIT_USAGE)
    if format not in (None, "json"):
        raise CliError(f'invalid argument "{format}" for "--format" flag: must be json', EXIT_USAGE)
