"""`swarmctl compose cp` and `top`: copy files and list processes in a service's containers."""

from __future__ import annotations

import click

from swarm.cli.compose.files import ComposeOptions
from swarm.cli.compose.running import find_task, index_option
from swarm.cli.container import contents
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.model.services.tasks import task_name


@docker_command(
    "cp",
    usage="[OPTIONS] [SERVICE:]SRC_PATH [SERVICE:]DEST_PATH",
    help="Copy files/folders between a service container and the local filesystem",
    epilog="Use - as the local path to read a tar archive from STDIN or to write one to STDOUT.",
    unsupported=("--all",),
)
@contents.copy_flags
@index_option
@click.pass_obj
def cp(options: ComposeOptions, source: str, target: str, index: int, **flags: bool) -> None:
    from_service, source = contents.split_container_path(source)
    to_service, target = contents.split_container_path(target)
    if bool(from_service) == bool(to_service):
        raise CliError("Exactly one of the paths must be in a service. Write it as SERVICE:PATH.")
    (state,) = options.require_states([from_service or to_service])
    # As in Docker Compose, files go to every replica, and come from the first one.
    tasks = state.running_tasks if to_service and not index else []
    if source == "-" and len(tasks) > 1:
        raise CliError("An archive from stdin can go to only one replica. Choose it with --index.")
    for task in tasks or [find_task(state, index, may_have_exited=True)]:
        contents.copy_files(
            options.session.client, task.id, source, target, is_upload=bool(to_service), **flags
        )


@docker_command("top", help="Display the running processes")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def top(options: ComposeOptions, services: tuple[str, ...]) -> None:
    for state in options.require_states(services):
        for task in state.running_tasks:
            click.echo(task_name(task))
            contents.print_processes(options.session.client, task.id)
            click.echo()
