"""Factories for the `ls`, `inspect` and `rm` commands that most kinds of objects have.

See `swarm/cli/secrets_configs.py` for a group that uses all three.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import click

from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, act_on_each, find_each
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.client import Client
from swarm.model.docker.json_values import Json


def inspect_command(
    noun: str,
    get_json: Callable[[Client, str], Json],
    to_text: Callable[[Json], str] | None = None,
    *,
    get_pretty_json: Callable[[Client, str], Json] | None = None,
    separator: str = "",
    usage: str | None = None,
) -> click.Command:
    """Return an `inspect` command.

    Passing `to_text` adds a --pretty flag and removes duplicate objects from the output. With
    --pretty, objects are joined by `separator` and fetched with `get_pretty_json`, if given.
    """
    summary = f"Display detailed information on one or more {noun}s"

    @docker_command("inspect", usage=usage, help=summary)
    @flags.inspect_format_option()
    @click.argument("references", metavar=noun.upper(), nargs=-1, required=True)
    @click.pass_obj
    def inspect(
        session: Session, references: Sequence[str], format: str | None, pretty: bool = False
    ) -> None:
        if pretty and format:
            raise CliError("--format is incompatible with human friendly format")
        pretty = pretty or format == "pretty"
        lookup = get_pretty_json if pretty and get_pretty_json else get_json
        objects, errors = find_each(references, partial(lookup, session.client))
        if to_text:
            objects = list({item["ID"]: item for item in objects}.values())
        if to_text and pretty:
            click.echo(separator.join(map(to_text, objects)), nl=False)
            if errors:
                raise CliError("\n".join(error.message for error in errors))
        else:
            print_inspect(objects, errors, format=format)

    about = "Print the information in a human friendly format"
    return flags.docker_bool_option("--pretty", help=about)(inspect) if to_text else inspect


def remove_command(noun: str, remove: Callable[[Client, str], object]) -> click.Command:
    """Return an `rm` command that calls `remove` for each of its arguments."""

    @docker_command("rm", aliases=("remove",), help=f"Remove one or more {noun}s")
    @click.argument("references", metavar=noun.upper(), nargs=-1, required=True)
    @click.pass_obj
    def rm(session: Session, references: Sequence[str]) -> None:
        act_on_each(references, partial(remove, session.client))

    return rm
