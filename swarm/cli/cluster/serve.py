"""`swarmctl system serve`: serves Docker's Engine API for the cluster on a unix socket."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import click

from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING
from swarm.cli.framework.session import Session
from swarm.client.endpoints import parse_endpoints
from swarm.host.sockets.unix_path import check_path, listen_at
from swarm.model.quoting import quote_word

_SOCKET = "swarm-docker.sock"


@docker_command("serve", help="Let Docker's own client control the cluster")
@click.option(
    "--group", type=STRING, default="", help="Let the members of this group use the socket"
)
@click.argument("address", metavar="unix://PATH", required=False)
@click.pass_obj
def serve(session: Session, group: str, address: str | None) -> None:
    from swarm.gateways.engine_api import main

    path = _socket_path(session, address)
    # Connect before any request thread starts, and fail early if no manager is reachable.
    session.client.cluster.get()
    listening = _open_socket(path, group)
    try:
        click.echo(f"export DOCKER_HOST={quote_word(f'unix://{path}')}")
        click.echo("Docker's clients now control this cluster, until you stop this.", err=True)
        asyncio.run(main.serve(session.client, listening, asyncio.Event()))
    finally:
        path.unlink(missing_ok=True)


def _socket_path(session: Session, address: str | None) -> Path:
    if address is None:
        folder = session.environment.get("XDG_RUNTIME_DIR") or "/run/swarm"
        return Path(folder) / _SOCKET
    [endpoint] = parse_endpoints([address])
    if not endpoint.is_unix:
        raise CliError(f'Invalid address "{address}". Only unix sockets are supported.')
    return Path(endpoint.name.removeprefix("unix://"))


def _open_socket(path: Path, group: str) -> socket.socket:
    try:
        check_path(path, group, advice="choose another path")
        # Group access to the socket is opt-in, because all users may share one primary group.
        return listen_at(path, group, mode=0o660 if group else 0o600)
    except OSError as error:
        raise CliError(str(error)) from error
