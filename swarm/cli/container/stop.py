"""The `swarmctl stop` and `kill` commands."""

from __future__ import annotations

import click

from swarm.cli.container.exec import container_task
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import act_on_each
from swarm.cli.framework.flags import INT, STRING, option_group
from swarm.cli.framework.session import Session
from swarm.client.operations.container_lookup import find_container
from swarm.client.operations.containers import (
    kill_task,
    parse_signal,
    require_stopped,
    stop_container,
    stop_options,
)

stop_flags = option_group(
    click.option("--signal", "-s", type=STRING, help="Signal to send to the container"),
    click.option(
        "--time",
        "--timeout",
        "-t",
        "timeout",
        type=INT,
        help="Seconds to wait before killing the container",
    ),
)


@docker_command("stop", help="Stop one or more running containers")
@stop_flags
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def stop(
    session: Session, references: tuple[str, ...], signal: str | None, timeout: int | None
) -> None:
    client, options = session.client, stop_options(signal, timeout)

    def stop_one(reference: str) -> None:
        require_stopped(stop_container(client, find_container(client, reference), options))

    act_on_each(references, stop_one)


@docker_command("kill", help="Kill one or more running containers")
@click.option(
    "--signal", "-s", type=STRING, default="SIGKILL", help="Signal to send to the container"
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def kill(session: Session, references: tuple[str, ...], signal: str) -> None:
    client = session.client
    parse_signal(signal)

    def kill_one(reference: str) -> None:
        require_stopped(kill_task(client, container_task(client, reference), signal))

    act_on_each(references, kill_one)
