"""The `swarmctl network ls` and `inspect` commands, and helpers shared with the Engine API."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import find_each
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.names import label_fields, matches_name, natural_key, passes_filters
from swarm.cli.output.tables import Column, print_list
from swarm.client import Client
from swarm.client.containers import list_containers
from swarm.model.docker.json_values import Json, rfc3339_nano
from swarm.model.docker.network import (
    driver_of,
    find_address,
    members_to_json,
    network_to_json,
    scope_of,
)
from swarm.model.docker.template_types import Time
from swarm.model.networks import PREDEFINED
from swarm.model.units import truncate_id

FILTERS = ("dangling", "driver", "id", "label", "name", "scope", "type")
_COLUMNS = (
    Column("ID", "NETWORK ID", truncate_id),
    Column("Name", "NAME"),
    Column("Driver", "DRIVER"),
    Column("Scope", "SCOPE"),
    Column("Subnet", "SUBNET", default=False),
    Column("IPv4", "IPV4", default=False),
    Column("IPv6", "IPV6", default=False),
    Column("Internal", "INTERNAL", default=False),
    Column("Labels", "LABELS", default=False),
    Column("CreatedAt", "CREATED AT", default=False),
)


@click.command("ls", cls=DockerCommand, aliases=("list",), help="List networks")
@flags.filter_option()
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option("Only display network IDs")
@click.pass_obj
def ls(
    session: Session, filter: Sequence[str], format: str | None, no_trunc: bool, quiet: bool
) -> None:
    filters = flags.parse_filters(filter, FILTERS)
    rows = map(_to_row, find_networks(session.client, filters))
    print_list(rows, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


@click.command(
    "inspect", cls=DockerCommand, help="Display detailed information on one or more networks"
)
@flags.inspect_format_option()
@flags.docker_bool_option("--verbose", "-v", help="Verbose output for diagnostics")
@click.argument("references", metavar="NETWORK", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, references: Sequence[str], format: str | None, verbose: bool) -> None:
    found, errors = find_each(references, partial(inspect_network, session.client, verbose=verbose))
    print_inspect(found, errors, format=format)


def find_networks(client: Client, filters: Mapping[str, Sequence[str]]) -> list[api.Network]:
    """Return the networks that match the filters, sorted by name.

    The "dangling" filter matches unused networks, except for predefined and ingress networks.
    """
    flags.filter_choices(filters, "type", ("builtin", "custom"))
    used_ids = set[str](PREDEFINED)
    if flags.filter_choices(filters, "dangling", ("true", "1", "false", "0")):
        services = client.services.list()
        used_ids |= {used.network_id for view in services for used in view.spec.task.networks}

    def matches_filters(network: api.Network) -> bool:
        is_dangling = network.id not in used_ids and not network.spec.ingress
        fits: dict[str, Callable[[str], bool]] = {
            "dangling": lambda text: (text.lower() in ("true", "1")) == is_dangling,
            "driver": lambda text: text == driver_of(network),
            "id": network.id.startswith,
            "name": partial(matches_name, network.spec.annotations.name),
            "scope": lambda text: text == scope_of(network),
            "type": lambda text: (text.lower() == "builtin") == (network.id in PREDEFINED),
        }
        return passes_filters(filters, fits, network.spec.annotations.labels)

    found = filter(matches_filters, client.networks.list())
    return sorted(found, key=lambda network: natural_key(network.spec.annotations.name))


def inspect_network(client: Client, reference: str, *, verbose: bool = False) -> Json:
    """Return a network and its containers as JSON. With `verbose`, add its services."""
    network = client.networks.get(reference)
    members = [
        (container, container.task.task)
        for container in list_containers(client, with_tasks=True)
        if container.task is not None
        and container.state in ("running", "dead")
        and find_address(container.task.task.addresses, network.id).address
    ]
    tasks = [task for _, task in members]
    shown = network_to_json(network, (container for container, _ in members))
    if verbose:
        services = [view.service for view in client.services.list()]
        nodes = [view.node for view in client.nodes.list()]
        shown |= members_to_json(network.id, tasks, services, nodes)
    return shown


def _to_row(network: api.Network) -> Json:
    return {
        "ID": network.id,
        "Name": network.spec.annotations.name,
        "Driver": driver_of(network),
        "Scope": scope_of(network),
        "Subnet": network.subnet,
        "IPv4": "true",
        "IPv6": "false",
        "Internal": str(network.spec.internal).lower(),
        "CreatedAt": str(Time(rfc3339_nano(network.meta.created_at_ns))),
        **label_fields(network.spec.annotations.labels),
    }
