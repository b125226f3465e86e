"""`swarmctl swarm unlock` and `unlock-key`: managers whose keys are locked when they start."""

from __future__ import annotations

import sys

import click

from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.framework.session import Session


@click.command("unlock", cls=DockerCommand, help="Unlock swarm")
@click.pass_obj
def unlock(session: Session) -> None:
    if sys.stdin.isatty():
        key: str = click.prompt("Enter unlock key", prompt_suffix=": ", hide_input=True)
    else:
        key = sys.stdin.readline()
    session.client.daemon.unlock(key.strip())


@click.command("unlock-key", cls=DockerCommand, help="Manage the unlock key")
@docker_bool_option("--quiet", "-q", help="Only display token")
@docker_bool_option("--rotate", help="Rotate unlock key")
@click.pass_obj
def unlock_key(session: Session, quiet: bool, rotate: bool) -> None:
    key = session.client.cluster.unlock_key(rotate=rotate)
    if not key:
        raise CliError("no unlock key is set")
    if quiet:
        click.echo(key)
        return
    if rotate:
        click.echo("Successfully rotated manager unlock key.\n")
    print_unlock_key(key)


def print_unlock_key(key: str) -> None:
    click.echo(
        "To unlock a swarm manager after it restarts, run the `swarmctl swarm unlock`\n"
        f"command and provide the following key:\n\n    {key}\n\n"
        "Please remember to store this key in a password manager, since without it you\n"
        "will not be able to restart the manager."
    )
