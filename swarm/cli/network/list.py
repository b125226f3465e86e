"""The `swarmctl network ls` and `inspect` commands."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import find_each
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.tables import Column, Columns, label_columns, print_list
from swarm.client.operations.networks import find_networks, inspect_network
from swarm.model.docker.json_values import rfc3339_nano
from swarm.model.docker.network import driver_of, scope_of
from swarm.model.docker.template_types import Time
from swarm.model.text import truncate_id

_COLUMNS: Columns[api.Network] = (
    Column("ID", "NETWORK ID", lambda n: n.id, truncate_id),
    Column("Name", "NAME", lambda n: n.spec.annotations.name),
    Column("Driver", "DRIVER", driver_of),
    Column("Scope", "SCOPE", scope_of),
    Column("Subnet", "SUBNET", lambda n: n.subnet, default=False),
    Column("IPv4", "IPV4", lambda _: "true", default=False),
    Column("IPv6", "IPV6", lambda _: "false", default=False),
    Column("Internal", "INTERNAL", lambda n: str(n.spec.internal).lower(), default=False),
    Column(
        "CreatedAt",
        "CREATED AT",
        lambda n: str(Time(rfc3339_nano(n.meta.created_at_ns))),
        default=False,
    ),
    *label_columns(lambda n: n.spec.annotations.labels),
)


@docker_command("ls", aliases=("list",), help="List networks")
@flags.filter_option()
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option("Only display network IDs")
@click.pass_obj
def ls(
    session: Session, filter: Sequence[str], format: str | None, no_trunc: bool, quiet: bool
) -> None:
    found = find_networks(session.client, flags.parse_filters(filter))
    print_list(found, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


@docker_command("inspect", help="Display detailed information on one or more networks")
@flags.inspect_format_option()
@flags.docker_bool_option("--verbose", "-v", help="Verbose output for diagnostics")
@click.argument("references", metavar="NETWORK", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, references: Sequence[str], format: str | None, verbose: bool) -> None:
    found, errors = find_each(references, partial(inspect_network, session.client, verbose=verbose))
    print_inspect(found, errors, format=format)
