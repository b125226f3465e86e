"""`swarmctl network connect` and `disconnect`, for containers that `swarmctl run` started.

A task's networks never change while it runs, so both commands restart the container.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click

from swarm import api
from swarm.cli.container.list import IsServiceError, find_container
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import LIST, STRING, ignored_option
from swarm.cli.framework.session import Session
from swarm.cli.service.values import to_map
from swarm.cli.service.wait import wait_for_service
from swarm.client import Client
from swarm.client.containers import watch_container
from swarm.model.messages import copy_with

_EPILOG = "A running container is restarted."


@click.command(
    "connect",
    cls=DockerCommand,
    help="Connect a container to a network",
    epilog=_EPILOG,
    unsupported=("--gw-priority", "--ip6", "--link-local-ip"),
)
@click.option(
    "--alias", type=LIST, multiple=True, help="Add network-scoped alias for the container"
)
@click.option("--driver-opt", type=LIST, multiple=True, help="Driver options for the network")
@click.option("--ip", type=STRING, default="", help='IPv4 address (e.g., "172.30.100.104")')
@click.option("--link", type=LIST, multiple=True, help="Add link to another container")
@click.argument("network")
@click.argument("container")
@click.pass_obj
def connect(
    session: Session,
    network: str,
    container: str,
    alias: Sequence[str],
    driver_opt: Sequence[str],
    ip: str,
    link: Sequence[str],
) -> None:
    reference = api.NetworkReference(
        network_id=network,
        aliases=alias,
        fixed_address=ip,
        links=link,
        driver_options=to_map(driver_opt),
    )
    connect_container(session.client, container, reference)


@click.command(
    "disconnect", cls=DockerCommand, help="Disconnect a container from a network", epilog=_EPILOG
)
@ignored_option("--force", "-f", help="Force the container to disconnect (always on)")
@click.argument("network")
@click.argument("container")
@click.pass_obj
def disconnect(session: Session, network: str, container: str) -> None:
    disconnect_container(session.client, network, container)


def connect_container(client: Client, container: str, reference: api.NetworkReference) -> None:
    """Connect a container to a network. Raise CliError if it is already connected."""
    network = reference.network_id
    network_id = client.networks.get(network).id

    def add_network(spec: api.ServiceSpec) -> None:
        if any(joined.network_id == network_id for joined in spec.task.networks):
            raise CliError(f"container {container} is already attached to network {network}")
        spec.task.networks.append(copy_with(reference, network_id=network_id))

    _edit_container(client, container, add_network, f"--network-add {network}")


def disconnect_container(client: Client, network: str, container: str) -> None:
    """Disconnect a container from a network. Raise CliError if it isn't connected."""
    network_id = client.networks.get(network).id

    def remove_network(spec: api.ServiceSpec) -> None:
        joined_ids = [joined.network_id for joined in spec.task.networks]
        if network_id not in joined_ids:
            raise CliError(f"container {container} is not connected to network {network}")
        del spec.task.networks[joined_ids.index(network_id)]

    _edit_container(client, container, remove_network, f"--network-rm {network}")


def _edit_container(
    client: Client, container: str, change: Callable[[api.ServiceSpec], None], suggested_flag: str
) -> None:
    """Change a container's spec, and wait until the change has taken effect.

    If `container` is actually a service, raise a CliError that points the user to `service update`.
    """
    try:
        found = find_container(client, container)
    except IsServiceError:
        raise CliError(
            f"{container} wasn't started with `swarmctl run`. To change a service's networks, run "
            f"`swarmctl service update {suggested_flag} SERVICE`."
        ) from None
    has_exited = found.state == "exited"

    def edit_spec(spec: api.ServiceSpec) -> None:
        change(spec)
        # Skip the five seconds that an update normally spends watching the new task for failures,
        # so that the command returns sooner.
        spec.update.monitor_ns = 0
        if has_exited:
            # Scale to zero. Otherwise, changing the spec would restart the exited container.
            spec.replicated.replicas = 0

    edited = client.services.edit(found.service.id, edit_spec).service.service
    if found.spec.unstarted:
        # Wait until the updated task exists. Otherwise a following `start` could run the old task,
        # which has the old networks.
        for runs in watch_container(client, found):
            if any(task.revision == edited.task_revision for task in runs.tasks.values()):
                return
    wait_for_service(client, found.service.id, container, quiet=True)
