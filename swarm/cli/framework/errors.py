"""Errors that a user reads at the prompt, and the exit codes that go with them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

import click

from swarm.client import NotFoundError, SwarmError

Item = TypeVar("Item")

EXIT_ERROR = 1
EXIT_TEMPLATE = 64
"""`inspect --format` with a template that does not parse."""
EXIT_USAGE = 125
"""A flag that is unknown, unsupported or has a bad value."""
EXIT_INTERRUPTED = 130


class CliError(SwarmError):
    """What was wrong, where, and what to do; ends the command with `exit_code`."""

    def __init__(self, message: str, exit_code: int = EXIT_ERROR) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def act_on_each(references: Iterable[str], act: Callable[[str], object]) -> None:
    """Print each reference that is done. One that fails stops none of the others: at the end all
    that failed is one CliError, a line each. What has the exit code 0 is told, and no failure."""
    errors: list[str] = []
    exit_code = 0
    for reference in references:
        try:
            act(reference)
        except SwarmError as error:
            errors.append(error.message)
            exit_code = EXIT_ERROR if error.exit_code else exit_code
            continue
        click.echo(reference)
    if errors:
        raise CliError("\n".join(errors), exit_code)


def find_each(
    references: Iterable[str], get: Callable[[str], Item]
) -> tuple[list[Item], list[str]]:
    """Look up each reference. Return the objects found, and an error line for each missing one."""
    found: list[Item] = []
    errors: list[str] = []
    for reference in references:
        try:
            found.append(get(reference))
        except NotFoundError as error:
            errors.append(error.message)
    return found, errors
