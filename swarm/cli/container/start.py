"""The `swarmctl start`, `restart`, `wait` and `port` commands."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.container.list import find_container, newest_task, state_of, watch_tasks
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.session import Session
from swarm.cli.service.update import change_service
from swarm.client import Client, SwarmError
from swarm.model.docker.container import published_ports
from swarm.model.tasks import is_terminal


@click.command(
    "start",
    cls=DockerCommand,
    help="Start one or more stopped containers",
    unsupported=(
        "--attach", "-a", "--checkpoint", "--checkpoint-dir", "--detach-keys",
        "--interactive", "-i",
    ),
)  # fmt: skip
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def start(session: Session, references: tuple[str, ...]) -> None:
    act_on_each(references, lambda reference: _start_task(session.client, reference, force=False))


@click.command(
    "restart",
    cls=DockerCommand,
    help="Restart one or more containers",
    unsupported=("--signal", "-s", "--time", "--timeout", "-t"),
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def restart(session: Session, references: tuple[str, ...]) -> None:
    act_on_each(references, lambda reference: _start_task(session.client, reference, force=True))


def _start_task(client: Client, reference: str, *, force: bool) -> None:
    """Start a container and wait until it runs, or raise CliError.

    With `force`, restart the container if it is already running.
    """
    view = find_container(client, reference)
    before = newest_task(client, view.service.id)
    if state_of(view, before) == "running" and not force:
        return
    before_id = before.task.id if before is not None else ""
    created_ns = before.task.meta.created_at_ns if before is not None else 0
    change_service(client, view.service.id, _force_new_task)
    for task in watch_tasks(client, view.service.id):
        is_new = task.id != before_id and task.meta.created_at_ns >= created_ns
        if is_new and task.status.state >= api.TASK_STATE_RUNNING:
            if is_terminal(task) and not task.status.container.HasField("exit_code"):
                raise CliError(f"cannot start container {reference}: {task.status.err}")
            return


def _force_new_task(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.replicated.replicas = 1
    spec.task.force_update += 1
    return spec


@click.command(
    "wait",
    cls=DockerCommand,
    help="Block until one or more containers stop, then print their exit codes",
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def wait(session: Session, references: tuple[str, ...]) -> None:
    errors: list[str] = []
    for reference in references:
        try:
            click.echo(_exit_code(session.client, reference))
        except SwarmError as error:
            errors.append(error.message)
    if errors:
        raise CliError("\n".join(errors))


def _exit_code(client: Client, reference: str) -> int:
    """Wait for a container to exit and return its exit code. Raise CliError if it is unknown."""
    view = find_container(client, reference)
    newest = newest_task(client, view.service.id)
    if newest is None and state_of(view, newest) == "exited":
        raise CliError(f"Container {reference} was stopped. Its exit code is unknown.")
    task_id = newest.task.id if newest is not None else ""
    ended = _wait_for_exit(client, view.service.id, task_id)
    if not ended.status.container.HasField("exit_code"):
        raise CliError(f"container {reference} did not run: {ended.status.err}")
    return ended.status.container.exit_code


def _wait_for_exit(client: Client, service_id: str, task_id: str) -> api.Task:
    """Wait for a task to end. An empty `task_id` matches any task of the service."""
    tasks = watch_tasks(client, service_id)
    return next(task for task in tasks if is_terminal(task) and task_id in ("", task.id))


@click.command(
    "port", cls=DockerCommand, help="List port mappings or a specific mapping for the container"
)
@click.argument("reference", metavar="CONTAINER")
@click.argument("private_port", metavar="PRIVATE_PORT[/PROTO]", required=False)
@click.pass_obj
def port(session: Session, reference: str, private_port: str | None) -> None:
    published = published_ports(find_container(session.client, reference))
    if private_port is None:
        for target, addresses in published.items():
            for address in addresses:
                click.echo(f"{target} -> {address['HostIp']}:{address['HostPort']}")
        return
    wanted = private_port if "/" in private_port else f"{private_port}/tcp"
    if wanted not in published:
        raise CliError(f"Error: No public port '{wanted}' published for {reference}")
    for address in published[wanted]:
        click.echo(f"{address['HostIp']}:{address['HostPort']}")
