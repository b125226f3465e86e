"""The `swarmctl network` group, with the commands that create and remove networks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, try_each
from swarm.cli.framework.flags import STRING, docker_bool_option, list_option, metavar
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.network.connect import connect, disconnect
from swarm.cli.network.doctor import doctor
from swarm.cli.network.list import inspect, ls
from swarm.cli.service.values import to_map
from swarm.client import NotFoundError
from swarm.client.operations.networks import prune_networks
from swarm.model.docker.json_values import ApiError
from swarm.model.docker.network import check_driver
from swarm.model.networks.networks import KNOWN_OPTIONS

network = DockerGroup(
    "network", commands=[connect, disconnect, doctor, inspect, ls], help="Manage networks"
)


@network.command(
    "create",
    help="Create a network",
    unsupported=(
        "--config-from", "--config-only", "--ipam-driver", "--ipam-opt", "--ipv4", "--ipv6",
    ),
)  # fmt: skip
@docker_bool_option("--attachable", help="Enable manual container attachment")
@list_option(
    "--aux-address",
    type=metavar("map"),
    help="Keep an IPv4 address away from containers (NAME=ADDRESS)",
)
@click.option(
    "--driver", "-d", type=STRING, default="", help='Driver to manage the Network (only "overlay")'
)
@click.option("--gateway", type=STRING, default="", help="IPv4 Gateway for the subnet")
@docker_bool_option("--ingress", help="Create swarm routing-mesh network")
@docker_bool_option("--internal", help="Restrict external access to the network")
@click.option("--ip-range", type=STRING, default="", help="Allocate container ip from a sub-range")
@list_option("--label", help="Set metadata on a network")
@list_option("--opt", "-o", type=metavar("map"), help="Set driver specific options")
@click.option(
    "--scope", type=STRING, default="", help='Control the network\'s scope (only "swarm")'
)
@list_option(
    "--subnet", type=STRING, help="Subnet in CIDR format that represents a network segment"
)
@click.argument("name", metavar="NETWORK")
@click.pass_obj
def create(
    session: Session,
    name: str,
    aux_address: Sequence[str],
    driver: str,
    label: Sequence[str],
    opt: Sequence[str],
    scope: str,
    subnet: Sequence[str],
    **fields: Any,
) -> None:
    try:
        check_driver(driver, scope)
    except ApiError as error:
        raise CliError(str(error)) from None
    if len(subnet) > 1:
        raise CliError("A network can have only one subnet.")
    options = to_map(opt)
    for key in sorted(options.keys() - KNOWN_OPTIONS):
        click.echo(f"warning: --opt {key} has no effect. Only allow-overlap has one.", err=True)
    spec = api.NetworkSpec(
        annotations=api.Annotations(name=name, labels=to_map(label)),
        subnet=subnet[0] if subnet else "",
        aux_addresses=to_map(aux_address),
        options=options,
        **fields,
    )
    click.echo(session.client.networks.create(spec).id)


@network.command("rm", aliases=("remove",), help="Remove one or more networks")
@docker_bool_option("--force", "-f", help="Do not error if the network does not exist")
@click.argument("references", metavar="NETWORK", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: Sequence[str], force: bool) -> None:
    def remove_network(reference: str) -> None:
        try:
            session.client.networks.remove(reference)
            click.echo(reference)
        except NotFoundError:
            if not force:
                raise

    try_each(references, remove_network)


@network.command("prune", help="Remove all unused networks")
@prune_flags
@click.pass_obj
def prune(session: Session, filter: Sequence[str], force: bool) -> None:
    filters = prune_filters(session, filter)
    if not (force or confirm_prune("all custom networks that no service uses")):
        return
    if names := prune_networks(session.client, filters):
        click.echo("\n".join(["Deleted Networks:", *names, ""]))
