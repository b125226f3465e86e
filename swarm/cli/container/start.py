"""The `swarmctl start`, `restart`, `wait` and `port` commands."""

from __future__ import annotations

import click

from swarm.cli.container.list import watch_tasks
from swarm.cli.container.stop import stop_flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, act_on_each, try_each
from swarm.cli.framework.session import Session
from swarm.client import Client
from swarm.client.operations.container_lookup import find_container
from swarm.client.operations.containers import start_container, stop_options
from swarm.model.docker.container import port_bindings
from swarm.model.services.tasks import is_terminal


@docker_command(
    "start",
    help="Start one or more stopped containers",
    unsupported=(
        "--attach", "-a", "--checkpoint", "--checkpoint-dir", "--detach-keys",
        "--interactive", "-i",
    ),
)  # fmt: skip
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def start(session: Session, references: tuple[str, ...]) -> None:
    client = session.client
    act_on_each(references, lambda name: start_container(client, find_container(client, name)))


@docker_command("restart", help="Restart one or more containers")
@stop_flags
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def restart(
    session: Session, references: tuple[str, ...], signal: str | None, timeout: int | None
) -> None:
    client, options = session.client, stop_options(signal, timeout)
    act_on_each(
        references, lambda name: start_container(client, find_container(client, name), options)
    )


@docker_command("wait", help="Block until one or more containers stop, then print their exit codes")
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def wait(session: Session, references: tuple[str, ...]) -> None:
    try_each(references, lambda reference: click.echo(_exit_code(session.client, reference)))


def _exit_code(client: Client, reference: str) -> int:
    """Wait for a container to exit and return its exit code. Raise CliError if it is unknown."""
    container = find_container(client, reference)
    newest = container.task
    if newest is None and container.state == "exited":
        raise CliError(f"Container {reference} was stopped. Its exit code is unknown.")
    tasks = filter(is_terminal, watch_tasks(client, container.service.id))
    ended = next(task for task in tasks if newest is None or task.id == newest.task.id)
    if not ended.status.container.HasField("exit_code"):
        raise CliError(f"container {reference} did not run: {ended.status.err}")
    return ended.status.container.exit_code


@docker_command("port", help="List port mappings or a specific mapping for the container")
@click.argument("reference", metavar="CONTAINER")
@click.argument("private_port", metavar="PRIVATE_PORT[/PROTO]", required=False)
@click.pass_obj
def port(session: Session, reference: str, private_port: str | None) -> None:
    published = port_bindings(find_container(session.client, reference).service.ports)
    if private_port is None:
        for target, addresses in published.items():
            for address in addresses:
                click.echo(f"{target} -> {address['HostIp']}:{address['HostPort']}")
        return
    wanted = private_port if "/" in private_port else f"{private_port}/tcp"
    if wanted not in published:
        raise CliError.with_prefix(f"No public port '{wanted}' published for {reference}")
    for address in published[wanted]:
        click.echo(f"{address['HostIp']}:{address['HostPort']}")
