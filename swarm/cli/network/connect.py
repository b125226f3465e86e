"""`swarmctl network connect` and `disconnect`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.flags import STRING, ignored_option, list_option
from swarm.cli.framework.session import Session
from swarm.cli.service.values import to_map
from swarm.client.operations.networks import connect_container, disconnect_container

_EPILOG = "The change applies to all replicas of a service. --ip and --link restart them."


@docker_command(
    "connect",
    help="Connect a container to a network",
    epilog=_EPILOG,
    unsupported=("--gw-priority", "--ip6", "--link-local-ip"),
)
@list_option("--alias", "aliases", help="Add network-scoped alias for the container")
@list_option("--driver-opt", help="Driver options for the network")
@click.option("--ip", "fixed_address", type=STRING, help='IPv4 address (e.g., "172.30.100.104")')
@list_option("--link", "links", help="Add link to another container")
@click.argument("network_id", metavar="NETWORK")
@click.argument("container")
@click.pass_obj
def connect(session: Session, container: str, driver_opt: Sequence[str], **fields: Any) -> None:
    reference = api.NetworkReference(driver_options=to_map(driver_opt), **fields)
    connect_container(session.client, container, reference)


@docker_command("disconnect", help="Disconnect a container from a network", epilog=_EPILOG)
@ignored_option("--force", "-f", help="Force the container to disconnect (always on)")
@click.argument("network")
@click.argument("container")
@click.pass_obj
def disconnect(session: Session, network: str, container: str) -> None:
    disconnect_container(session.client, network, container)
