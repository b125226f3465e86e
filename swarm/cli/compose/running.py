"""The `restart`, `stop`, `start`, `scale` and `exec` subcommands of `swarmctl compose`."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from swarm import api
from swarm.cli.compose.deploy import wait_for_services
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.container.exec import exec_in_task, running_tasks
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.flags import INT, STRING, docker_bool_option
from swarm.cli.service.create import read_env_flags
from swarm.cli.service.flags import ENV
from swarm.cli.service.update import Change, change_service, scale_to
from swarm.cli.service.wait import known_tasks
from swarm.client import Client, SwarmError
from swarm.model.restart import has_run
from swarm.model.stacks import short_name

if TYPE_CHECKING:
    from swarm.compose.stack import Stack

_COUNT = re.compile("[0-9]{1,9}")


@click.command(
    "restart",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Restart service containers",
    unsupported=("--no-deps", "--timeout", "-t"),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def restart(options: ComposeOptions, services: tuple[str, ...]) -> None:
    changes = dict.fromkeys(_short_names(options, services), _force_update)
    if _stopped_names(options, services, options.name):
        try:
            changes |= _start_changes(options, options.load_stack(services), services)
        except SwarmError as error:
            click.echo(f"Stopped services were not started: {error.message}", err=True)
    _change_each(options, options.name, changes)


@click.command(
    "stop",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Stop services",
    unsupported=("--timeout", "-t"),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def stop(options: ComposeOptions, services: tuple[str, ...]) -> None:
    _change_each(
        options, options.name, dict.fromkeys(_short_names(options, services), _scale_to(0))
    )


@click.command(
    "start",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Start services",
    unsupported=("--wait", "--wait-timeout"),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def start(options: ComposeOptions, services: tuple[str, ...]) -> None:
    stack = options.load_stack(services)
    _change_each(options, stack.name, _start_changes(options, stack, services))


@click.command(
    "scale",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE=REPLICAS...",
    help="Scale services",
    unsupported=("--no-deps",),
)
@click.argument("scales", metavar="SERVICE=REPLICAS", nargs=-1, required=True)
@click.pass_obj
def scale(options: ComposeOptions, scales: tuple[str, ...]) -> None:
    wanted = dict(map(parse_scale, scales))
    _short_names(options, tuple(wanted))
    changes = {name: _scale_to(replicas) for name, replicas in wanted.items()}
    _change_each(options, options.name, changes)


def finished_services(client: Client, services: Sequence[api.ServiceView]) -> list[api.ServiceView]:
    """Return the services whose tasks have all exited and won't be restarted."""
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
    options: ComposeOptions, stack: Stack, services: tuple[str, ...]
) -> dict[str, Change]:
    """Return the changes that restore each stopped service's configured replica count."""
    stopped = _stopped_names(options, services, stack.name)
    return {
        short_name(stack.name, spec.annotations.name): _scale_to(spec.replicated.replicas)
        for spec in stack.services
        if spec.annotations.name in stopped
    }


def _stopped_names(options: ComposeOptions, services: tuple[str, ...], project: str) -> set[str]:
    return {
        view.service.name
        for view in options.find_services(services, project)
        if view.spec.HasField("replicated") and not view.spec.replicated.replicas
    }


def parse_scale(text: str) -> tuple[str, int]:
    """Parse SERVICE=NUM. Raise CliError if it is malformed."""
    name, equals, count = text.partition("=")
    if not equals or not _COUNT.fullmatch(count):
        raise CliError(f"Invalid scale {text}. Write SERVICE=NUM.")
    return name, int(count)


def _short_names(options: ComposeOptions, services: tuple[str, ...]) -> list[str]:
    """Return the names of the deployed services, without the project prefix."""
    found = options.find_services(services)
    if not found:
        raise CliError(f"nothing found in stack: {options.name}")
    return [short_name(options.name, view.service.name) for view in found]


def _change_each(options: ComposeOptions, project: str, changes: Mapping[str, Change]) -> None:
    client = options.session.client
    act_on_each(changes, lambda name: change_service(client, f"{project}_{name}", changes[name]))
    names = [f"{project}_{name}" for name in changes]
    wait_for_services(client, names, quiet=True, timeout=None)


def _force_update(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.force_update += 1
    return spec


def _scale_to(replicas: int) -> Change:
    return scale_to(replicas, "{} is global and runs on every node until you remove it.")


@click.command(
    "exec",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE COMMAND [ARGS...]",
    help="Execute a command in a running container",
    trailing_command=True,
    unsupported=("--privileged",),
)
@docker_bool_option("--detach", "-d", help="Detached mode: Run command in the background")
@click.option("--env", "-e", type=ENV, multiple=True, help="Set environment variables")
@click.option(
    "--index", type=INT, default=0, help="Index of the container if service has multiple replicas"
)
@docker_bool_option(
    "--no-tty", "-T", help="Disable pseudo-TTY allocation (default if there is no terminal)"
)
@click.option("--user", "-u", type=STRING, help="Run the command as this user")
@click.option("--workdir", "-w", type=STRING, help="Path to workdir directory for this command")
@click.argument("service")
@click.argument("command", nargs=-1, required=True)
@click.pass_obj
def exec_(
    options: ComposeOptions,
    service: str,
    command: tuple[str, ...],
    index: int,
    no_tty: bool,
    **flags: Any,
) -> int:
    session = options.session
    (view,) = options.find_services([service])
    tasks = running_tasks(session.client, view.service.id)
    slot = index or min((task.slot for task in tasks), default=0)
    found = [task for task in tasks if task.slot == slot]
    if not found:
        which = f"container #{index}" if index else "container"
        raise CliError(f'service "{service}" has no running {which}')
    flags["env"] = read_env_flags({**flags, "env_file": ()}, session.environment)
    flags["interactive"] = True
    flags["tty"] = not no_tty and sys.stdin.isatty() and sys.stdout.isatty()
    return exec_in_task(session.client, found[-1], command, flags)
