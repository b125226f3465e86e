"""`swarmctl compose down`: removes a project and, optionally, its volumes."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.compose.deploy import services_of
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.compose.stack import remove_stack
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import try_each
from swarm.cli.framework.flags import docker_bool_option, ignored_option
from swarm.cli.volume import all_volumes, remove_volumes
from swarm.client import Client, SwarmError
from swarm.model import defaults
from swarm.model.stacks import stack_of
from swarm.model.units import NS_PER_SECOND

# Seconds to wait for tasks to disappear, on top of their stop grace period.
_TASKS_GONE_S = 30.0
# How many seconds to keep trying to remove a volume. A volume stays in use until its container is
# deleted.
_CONTAINERS_GONE_S = 10.0
_POLL_S = 0.2


@click.command(
    "down",
    cls=DockerCommand,
    help="Stop and remove services, networks, secrets and configs",
    unsupported=("--rmi", "--timeout", "-t"),
)
@ignored_option(
    "--remove-orphans",
    help="Remove containers for services not defined in the Compose file (always on)",
)
@docker_bool_option(
    "--volumes",
    "-v",
    help='Remove named volumes declared in the "volumes" section of the Compose file and '
    "anonymous volumes attached to containers",
)
@click.pass_obj
def down(options: ComposeOptions, volumes: bool) -> None:
    client, name = options.session.client, options.name
    services = services_of(client, name) if volumes else []
    remove_stack(options.session, name)
    if volumes:
        _wait_for_tasks(client, services)
        _remove_volumes_of(client, name)


def _wait_for_tasks(client: Client, services: Sequence[api.ServiceView]) -> None:
    """Wait for the services' tasks to be removed, with a timeout in case a node is down."""
    if not services:  # an empty filter would match all tasks
        return
    containers = [view.spec.task.container for view in services]
    grace_ns = max(
        one.stop_grace_period_ns
        if one.HasField("stop_grace_period_ns")
        else defaults.STOP_GRACE_PERIOD_NS
        for one in containers
    )
    deadline = time.monotonic() + grace_ns / NS_PER_SECOND + _TASKS_GONE_S
    while client.tasks.list(service_ids=[view.service.id for view in services]):
        if time.monotonic() > deadline:
            return
        time.sleep(_POLL_S)


def _remove_volumes_of(client: Client, stack: str) -> None:
    """Remove the stack's volumes. Raise CliError if a volume is still in use."""
    copies: dict[str, list[api.Volume]] = {}
    for found in all_volumes(client):
        if stack_of(found.labels) == stack:
            copies.setdefault(found.name, []).append(found)
    try_each(copies, lambda name: _remove_once_free(client, copies[name]))


def _remove_once_free(client: Client, volumes: Sequence[api.Volume]) -> None:
    """Remove volumes, retrying while their containers are still being removed."""
    click.echo(f"Removing volume {volumes[0].name}")
    deadline = time.monotonic() + _CONTAINERS_GONE_S
    while True:
        try:
            remove_volumes(client, volumes)
            return
        except SwarmError:
            if time.monotonic() > deadline:
                raise
        time.sleep(_POLL_S)
