"""The flags and filters of the `prune` commands, and the questions before a removal."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import (
    docker_bool_option,
    list_option,
    metavar,
    option_group,
    parse_filters,
)
from swarm.cli.framework.session import Session
from swarm.client.operations.filters import Filters, matcher

prune_flags = option_group(
    list_option(
        "--filter",
        type=metavar("filter"),
        help='Provide filter values (e.g. "until=<timestamp>", "label=<key>=<value>")',
    ),
    docker_bool_option("--force", "-f", help="Do not prompt for confirmation"),
)


def prune_filters(session: Session, values: Sequence[str], noun: str = "prune") -> Filters:
    """Parse --filter values, and report an invalid one before the user is asked to confirm."""
    filters = parse_filters(values)
    matcher(session.client, noun, filters)
    return filters


def require_consent(warning: str, flag: str) -> None:
    """Ask before data is lost or given up. Raise CliError unless a user at a terminal agrees."""
    if not sys.stdin.isatty():
        raise CliError(f"{warning}\nTo continue, add {flag}.")
    ask_at_terminal(warning)


def ask_at_terminal(warning: str) -> None:
    """Raise CliError if a user at a terminal doesn't agree. A script isn't asked."""
    if sys.stdin.isatty() and not _confirm(warning):
        raise CliError("Nothing was changed.")


def confirm_prune(what: str) -> bool:
    """Ask the user to confirm the removal, and return True if they agree."""
    return _confirm(f"This will remove {what}.")


def _confirm(warning: str) -> bool:
    click.echo(f"WARNING! {warning}")
    return click.confirm("Are you sure you want to continue?", default=False)
