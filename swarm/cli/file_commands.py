"""`swarmctl secret` and `swarmctl config`, which have the same subcommands."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, act_on_each, find_each
from swarm.cli.framework.flags import (
    LIST,
    STRING,
    docker_bool_option,
    filter_option,
    format_option,
    inspect_format_option,
    parse_filters,
    quiet_option,
    wants_pretty,
)
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.names import has_label, natural_key
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.values import to_map
from swarm.client import Client
from swarm.model.units import human_duration

FILTERS = ("id", "label", "name")
# This exceeds the size limit of secrets and configs, so the manager reports oversized files.
_READ_BYTES_MAX = 1 << 20


@dataclass(frozen=True)
class FileNoun:
    """What differs between the two."""

    noun: str
    create: Callable[[Client, api.Annotations, bytes, str], api.Secret | api.Config]
    all: Callable[[Client], Sequence[api.Secret | api.Config]]
    get: Callable[[Client, str], api.Secret | api.Config]
    remove: Callable[[Client, str], None]
    to_json: Callable[[Any], Mapping[str, Any]]
    to_text: Callable[[Mapping[str, Any]], str]
    columns: Sequence[Column]


def add_verbs(group: DockerGroup, noun: FileNoun) -> None:
    """create, ls, inspect and rm."""
    word = noun.noun
    is_secret = word == "secret"

    @group.command(
        "create",
        usage=f"[OPTIONS] {word.upper()} file|-",
        help=f"Create a {word} from a file or STDIN{' as content' if is_secret else ''}",
        unsupported=("--driver=value", "-d=value") if is_secret else (),
    )
    @click.option("--label", "-l", type=LIST, multiple=True, help=f"{word.capitalize()} labels")
    @click.option("--template-driver", type=STRING, help="Template driver")
    @click.argument("name", metavar=word.upper())
    @click.argument("file", metavar="file|-")
    @click.pass_obj
    def create(
        session: Session, label: tuple[str, ...], template_driver: str | None, name: str, file: str
    ) -> None:
        annotations = api.Annotations(name=name, labels=to_map(label))
        made = noun.create(session.client, annotations, _read_content(file), template_driver or "")
        click.echo(made.id)

    @group.command("ls", aliases=("list",), help=f"List {word}s")
    @filter_option()
    @format_option()
    @quiet_option()
    @click.pass_obj
    def ls(
        session: Session,
        filter: tuple[str, ...],  # noqa: A002 - the flag's name
        format: str | None,  # noqa: A002
        quiet: bool,
    ) -> None:
        filters = parse_filters(filter, FILTERS)
        found = [row for row in noun.all(session.client) if matches_filters(row, filters)]
        found.sort(key=lambda row: natural_key(row.spec.annotations.name))
        print_list([_to_row(row) for row in found], noun.columns, format=format, quiet=quiet)

    @group.command(
        "inspect",
        usage=f"[OPTIONS] {word.upper()} [{word.upper()}...]",
        help=f"Display detailed information on one or more {word}s",
    )
    @inspect_format_option()
    @docker_bool_option("--pretty", help="Print the information in a human friendly format")
    @click.argument("references", metavar=word.upper(), nargs=-1, required=True)
    @click.pass_obj
    def inspect(
        session: Session,
        references: tuple[str, ...],
        format: str | None,  # noqa: A002 - the flag's name
        pretty: bool,
    ) -> None:
        pretty = wants_pretty(pretty, format)
        found, errors = _find(session.client, noun, references)
        objects = [noun.to_json(row) for row in found]
        if not pretty:
            print_inspect(objects, errors, format=format)
            return
        click.echo("".join(noun.to_text(item) for item in objects), nl=False)
        if errors:
            raise CliError("\n".join(errors))

    @group.command(
        "rm",
        usage=f"{word.upper()} [{word.upper()}...]",
        aliases=("remove",),
        help=f"Remove one or more {word}s",
    )
    @click.argument("references", metavar=word.upper(), nargs=-1, required=True)
    @click.pass_obj
    def rm(session: Session, references: tuple[str, ...]) -> None:
        act_on_each(references, lambda reference: noun.remove(session.client, reference))

    del create, ls, inspect, rm


def _read_content(name: str) -> bytes:
    """Read a file, or stdin if `name` is "-"."""
    if name == "-":
        return sys.stdin.buffer.read(_READ_BYTES_MAX)
    try:
        with Path(name).open("rb") as file:
            return file.read(_READ_BYTES_MAX)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise CliError(f"error reading content from {name!r}: {reason}") from error


def _find(
    client: Client, noun: FileNoun, references: Sequence[str]
) -> tuple[list[api.Secret | api.Config], list[str]]:
    """Each once, and a line for each that is not there."""
    found, errors = find_each(references, lambda reference: noun.get(client, reference))
    return list({row.id: row for row in found}.values()), errors


def _to_row(row: api.Secret | api.Config) -> dict[str, object]:
    labels = dict(row.spec.annotations.labels)

    def label(name: str) -> str:
        return labels.get(name, "")

    return {
        "ID": row.id,
        "Name": row.spec.annotations.name,
        "Driver": "",
        "CreatedAt": _ago(row.meta.created_at_ns),
        "UpdatedAt": _ago(row.meta.updated_at_ns),
        "Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)),
        "Label": label,
    }


def _ago(at_ns: int) -> str:
    return f"{human_duration(max(time.time_ns() - at_ns, 0))} ago"


def matches_filters(row: api.Secret | api.Config, filters: Mapping[str, Sequence[str]]) -> bool:
    for key, value in (("id", row.id), ("name", row.spec.annotations.name)):
        wanted = filters.get(key, ())
        if wanted and not value.startswith(tuple(wanted)):
            return False
    return all(has_label(row.spec.annotations.labels, text) for text in filters.get("label", ()))
