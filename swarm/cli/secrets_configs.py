"""`swarmctl secret` and `swarmctl config`, which have the same subcommands."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command, remove_command
from swarm.cli.output.pretty import config_text, secret_text
from swarm.cli.output.tables import Column, Columns, label_columns, print_list, time_ago
from swarm.cli.service.values import to_map
from swarm.client.operations.names import natural_key
from swarm.client.operations.secrets_configs import CONFIG, SECRET, Kind

# Read past the size limit for secrets and configs, so oversized files are rejected, not truncated.
_READ_BYTES_MAX = 1 << 20


def _make_group(kind: Kind) -> DockerGroup:
    noun, is_secret = kind.noun, kind is SECRET

    @docker_command(
        "create",
        help=f"Create a {noun} from a file or STDIN{' as content' if is_secret else ''}",
        unsupported=("--driver", "-d") if is_secret else (),
    )
    @flags.list_option("--label", "-l", help=f"{noun.capitalize()} labels")
    @click.option(
        "--template-driver", "driver", type=flags.STRING, default="", help="Template driver"
    )
    @click.argument("name", metavar=noun.upper())
    @click.argument("file", metavar="file|-")
    @click.pass_obj
    def create(session: Session, label: Sequence[str], driver: str, name: str, file: str) -> None:
        annotations, data = api.Annotations(name=name, labels=to_map(label)), _read_content(file)
        spec = kind.spec_type(annotations=annotations, data=data, template_driver=driver)
        click.echo(kind.collection(session.client).create(spec).id)

    columns: Columns[api.Secret | api.Config] = (
        Column("ID", "ID", lambda row: row.id),
        Column("Name", "NAME", lambda row: row.spec.annotations.name),
        Column("Driver", "DRIVER", lambda _: "", default=is_secret),
        Column("CreatedAt", "CREATED", lambda row: time_ago(row.meta.created_at_ns)),
        Column("UpdatedAt", "UPDATED", lambda row: time_ago(row.meta.updated_at_ns)),
        *label_columns(lambda row: row.spec.annotations.labels),
    )

    @docker_command("ls", aliases=("list",), help=f"List {noun}s")
    @flags.filter_option()
    @flags.format_option()
    @flags.quiet_option()
    @click.pass_obj
    def ls(session: Session, filter: Sequence[str], format: str | None, quiet: bool) -> None:
        found = kind.find(session.client, flags.parse_filters(filter))
        found.sort(key=lambda row: natural_key(row.spec.annotations.name))
        print_list(found, columns, format=format, quiet=quiet)

    commands = [
        create,
        ls,
        inspect_command(noun, kind.get_json, secret_text if is_secret else config_text),
        remove_command(noun, lambda client, name: kind.collection(client).remove(name)),
    ]
    return DockerGroup(noun, commands=commands, help=f"Manage Swarm {noun}s")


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


secret = _make_group(SECRET)
config = _make_group(CONFIG)
