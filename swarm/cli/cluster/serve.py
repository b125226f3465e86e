"""`swarmctl system serve`: serves Docker's Engine API for the cluster on a unix socket."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
from pathlib import Path
from typing import TYPE_CHECKING

import click

from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING
from swarm.cli.framework.session import Session
from swarm.client.endpoints import parse_endpoints

if TYPE_CHECKING:
    from swarm.engine_api.server import Server

_SOCKET = "swarm-docker.sock"
_HEAD_BYTES_MAX = 1 << 20


@click.command("serve", cls=DockerCommand, help="Let Docker's own client control the cluster")
@click.option(
    "--group", type=STRING, default="", help="Let the members of this group use the socket"
)
@click.argument("address", metavar="unix://PATH", required=False)
@click.pass_obj
def serve(session: Session, group: str, address: str | None) -> None:
    from swarm.engine_api.server import Server

    path = _socket_path(session, address)
    # Connect before any request thread starts, and fail early if no manager is reachable.
    session.client.cluster.get()
    listening = _open_socket(path, group)
    try:
        asyncio.run(_run_server(Server(session.client), listening))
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
    from swarm.daemon.sockets.unix_path import check_path, listen_at

    try:
        check_path(path, group, advice="choose another path")
        # Group access to the socket is opt-in, because all users may share one primary group.
        return listen_at(path, group, mode=0o660 if group else 0o600)
    except OSError as error:
        raise CliError(str(error)) from error


def _is_safe_to_log(record: logging.LogRecord) -> bool:
    """Return False for log records about malformed HTTP requests."""
    from aiohttp.http_exceptions import HttpProcessingError

    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


async def _run_server(server: Server, listening: socket.socket) -> None:
    """Serve requests until SIGINT or SIGTERM."""
    from aiohttp import web

    # Cancel a handler when its client disconnects, so that log streams are closed.
    runner = web.AppRunner(
        server.app,
        access_log=None,
        handler_cancellation=True,
        shutdown_timeout=1.0,
        # Match Docker's generous limits on URL and header length. `docker service ps` puts every
        # service in the URL, and registry credentials make for long headers.
        max_line_size=_HEAD_BYTES_MAX,
        max_field_size=_HEAD_BYTES_MAX,
    )
    # aiohttp logs the content of malformed requests, which may include credentials.
    logging.getLogger("aiohttp.server").addFilter(_is_safe_to_log)
    await runner.setup()
    await web.SockSite(runner, listening).start()
    click.echo(f"export DOCKER_HOST=unix://{listening.getsockname()}")
    click.echo("Docker's clients now control this cluster, until you stop this command.", err=True)
    ended = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, ended.set)
    await ended.wait()
    await runner.cleanup()
