"""`swarmctl compose exec`: runs a command in a container of the project."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from swarm.cli.container.exec import exec_in_task, running_tasks
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import INT, STRING, docker_bool_option
from swarm.cli.service.create import read_env_flags
from swarm.cli.service.flags import ENV

if TYPE_CHECKING:
    from swarm.cli.compose.group import ComposeOptions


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
    "--index",
    type=INT,
    default=0,
    help="Index of the container if service has multiple replicas",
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
    chosen: ComposeOptions,
    service: str,
    command: tuple[str, ...],
    index: int,
    no_tty: bool,
    **flags: Any,
) -> int:
    session = chosen.session
    (view,) = chosen.find_services([service])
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
