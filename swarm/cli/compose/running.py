"""The `restart`, `stop`, `start` and `scale` subcommands of `swarmctl compose`."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import click

from swarm import api
from swarm.cli.compose.deploy import wait_for_services
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.service.update import Change, change_service, scale_to
from swarm.cli.service.wait import known_tasks
from swarm.client import Client, SwarmError
from swarm.manager.core.orchestrator.restart import has_run
from swarm.model.stacks import short_name

if TYPE_CHECKING:
    from swarm.cli.compose.group import ComposeOptions
    from swarm.compose.stack import Stack

_COUNT = re.compile("[0-9]{1,9}")


@click.command(
    "restart",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Restart service containers",
    unsupported=("--no-deps", "--timeout=value", "-t"),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def restart(chosen: ComposeOptions, services: tuple[str, ...]) -> None:
    changes = dict.fromkeys(_short_names(chosen, services), _force_update)
    if _stopped_names(chosen, services, chosen.name):
        try:
            changes |= _start_changes(chosen, chosen.load_stack(services), services)
        except SwarmError as error:
            click.echo(f"Stopped services were not started: {error.message}", err=True)
    _change_each(chosen, chosen.name, changes)


@click.command(
    "stop",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Stop services",
    unsupported=("--timeout=value", "-t"),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def stop(chosen: ComposeOptions, services: tuple[str, ...]) -> None:
    _change_each(chosen, chosen.name, dict.fromkeys(_short_names(chosen, services), _scale_to(0)))


@click.command(
    "start",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Start services",
    unsupported=("--wait", "--wait-timeout=value"),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def start(chosen: ComposeOptions, services: tuple[str, ...]) -> None:
    stack = chosen.load_stack(services)
    _change_each(chosen, stack.name, _start_changes(chosen, stack, services))


@click.command(
    "scale",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE=REPLICAS...",
    help="Scale services",
    unsupported=("--no-deps",),
)
@click.argument("wishes", metavar="SERVICE=REPLICAS", nargs=-1, required=True)
@click.pass_obj
def scale(chosen: ComposeOptions, wishes: tuple[str, ...]) -> None:
    wanted = dict(map(parse_scale, wishes))
    _short_names(chosen, tuple(wanted))
    changes = {name: _scale_to(replicas) for name, replicas in wanted.items()}
    _change_each(chosen, chosen.name, changes)


def finished_services(client: Client, services: Sequence[api.ServiceView]) -> list[api.ServiceView]:
    """Return the services whose tasks have all exited and won't restart. `up` reruns them."""
    if not services:
        return []
    tasks: dict[str, list[api.Task]] = {}
    for task in known_tasks(client.tasks.list(service_ids=[view.service.id for view in services])):
        tasks.setdefault(task.service_id, []).append(task)
    return [
        view
        for view in services
        if view.service.id in tasks and has_run(view.service, view.spec, tasks[view.service.id])
    ]


def _start_changes(
    chosen: ComposeOptions, stack: Stack, services: tuple[str, ...]
) -> dict[str, Change]:
    """Return changes that scale stopped services back to the replicas in the Compose file."""
    stopped = _stopped_names(chosen, services, stack.name)
    return {
        short_name(stack.name, spec.annotations.name): _scale_to(spec.replicated.replicas)
        for spec in stack.services
        if spec.annotations.name in stopped
    }


def _stopped_names(chosen: ComposeOptions, services: tuple[str, ...], project: str) -> set[str]:
    return {
        view.service.name
        for view in chosen.find_services(services, project)
        if view.spec.HasField("replicated") and not view.spec.replicated.replicas
    }


def parse_scale(wish: str) -> tuple[str, int]:
    """Parse SERVICE=NUM. Raise CliError if it is malformed."""
    name, equals, count = wish.partition("=")
    if not equals or not _COUNT.fullmatch(count):
        raise CliError(f"Invalid scale {wish}. Write SERVICE=NUM.")
    return name, int(count)


def _short_names(chosen: ComposeOptions, services: tuple[str, ...]) -> list[str]:
    """Return the names of the deployed services, without the project prefix."""
    found = chosen.find_services(services)
    if not found:
        raise CliError(f"nothing found in stack: {chosen.name}")
    return [short_name(chosen.name, view.service.name) for view in found]


def _change_each(chosen: ComposeOptions, project: str, changes: Mapping[str, Change]) -> None:
    client = chosen.session.client
    act_on_each(changes, lambda name: change_service(client, f"{project}_{name}", changes[name]))
    names = [f"{project}_{name}" for name in changes]
    wait_for_services(client, names, quiet=True, timeout=None)


def _force_update(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.force_update += 1
    return spec


def _scale_to(replicas: int) -> Change:
    return scale_to(replicas, "{} is global and runs on every node until you remove it.")
