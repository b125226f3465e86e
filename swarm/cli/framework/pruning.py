"""The flags, filters and confirmation prompt that all `prune` commands share."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from typing import Any

import click

from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import docker_bool_option, metavar, parse_filters
from swarm.cli.output.moment import parse_time
from swarm.cli.output.names import has_label

PRUNE_FILTERS = ("label", "label!", "until")


def prune_flags(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --filter and --force to a command."""
    command = docker_bool_option("--force", "-f", help="Do not prompt for confirmation")(command)
    return click.option(
        "--filter",
        "filter",
        type=metavar("filter"),
        multiple=True,
        help='Provide filter values (e.g. "until=<timestamp>", "label=<key>=<value>")',
    )(command)


def prune_filter(
    values: Sequence[str], allowed: Collection[str] = PRUNE_FILTERS
) -> Callable[[int, Mapping[str, str]], bool]:
    """Turn --filter values into a predicate on an object's creation time and labels."""
    filters = parse_filters(values, allowed)
    until = filters.get("until", ())
    if len(until) > 1:
        raise CliError("more than one until filter specified")
    if "" in until:
        raise CliError('invalid value for "until": it is empty')
    until_ns = parse_time("until", until[0], time.time_ns()) if until else inf

    def should_prune(created_ns: int, labels: Mapping[str, str]) -> bool:
        return (
            created_ns <= until_ns
            and all(has_label(labels, text) for text in filters.get("label", ()))
            and not any(has_label(labels, text) for text in filters.get("label!", ()))
        )

    return should_prune


def confirm_prune(what: str) -> bool:
    """Ask the user to confirm the removal, and return True if they agree."""
    click.echo(f"WARNING! This will remove {what}.")
    return click.confirm("Are you sure you want to continue?", default=False)
