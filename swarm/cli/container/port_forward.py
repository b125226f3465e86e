"""The `swarmctl port-forward` command, which brings a task's private port to this machine."""

from __future__ import annotations

import errno
import selectors
import socket
import threading
from contextlib import ExitStack, suppress
from typing import NamedTuple

import click

from swarm import api
from swarm.cli.container.exec import find_running_tasks
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import Value, list_option
from swarm.cli.framework.session import Session
from swarm.client import Client, SwarmError
from swarm.client.port_forward import check_forwarding, forward_connection
from swarm.host.sockets.listener import allow_many_connections, bind
from swarm.model.networks.networks import join_host_port
from swarm.model.quoting import quote_operand
from swarm.model.services.tasks import is_desired_running

# Each connection is a call on the managers. Further ones wait in the listening socket's queue.
_CONNECTIONS_MAX = 256
_LOCALHOST = "localhost"


class _PortPair(NamedTuple):
    local: int  # The value 0 asks for a free port.
    remote: int


def _parse_ports(text: str) -> _PortPair:
    local, colon, remote = text.rpartition(":")
    local = (local or "0") if colon else remote
    if not all(word.isdecimal() and int(word) <= 65535 for word in (local, remote)) or not int(
        remote
    ):
        raise ValueError("use 5432, 15432:5432 for another local port, or :5432 for a free one")
    return _PortPair(int(local), int(remote))


@docker_command(
    "port-forward",
    usage="[OPTIONS] SERVICE|TASK [LOCAL_PORT:]PORT...",
    help="Forward local ports to a service or a task",
)
@list_option("--address", help="Listen on these addresses, such as 0.0.0.0 (default localhost)")
@click.argument("reference", metavar="SERVICE|TASK")
@click.argument("ports", type=Value("PORT", _parse_ports), nargs=-1, required=True)
@click.pass_obj
def port_forward(
    session: Session, reference: str, ports: tuple[_PortPair, ...], address: tuple[str, ...]
) -> None:
    client = session.client
    hosts = [host for value in address for host in value.split(",") if host] or [_LOCALHOST]
    check_forwarding(client, _choose_task(client, reference).id, ports[0].remote)
    allow_many_connections()
    with ExitStack() as cleanup:
        selector = cleanup.enter_context(selectors.DefaultSelector())
        lines: list[str] = []
        for local, remote in ports:
            for sock in _listen(hosts, local, cleanup):
                selector.register(sock, selectors.EVENT_READ, remote)
                place = join_host_port(*sock.getsockname()[:2])
                lines.append(f"Forwarding from {place} -> {remote}")
        click.echo("\n".join(lines))
        _accept_forever(client, reference, selector)


def _listen(hosts: list[str], port: int, cleanup: ExitStack) -> list[socket.socket]:
    """Return sockets that listen on one port of these hosts. The port 0 chooses a free one."""
    sockets: list[socket.socket] = []
    for host in hosts:
        for one in ("127.0.0.1", "::1") if host == _LOCALHOST else (host,):
            try:
                sockets.append(cleanup.enter_context(bind(one, port)))
            except OSError as error:
                if one == "::1" != host and error.errno != errno.EADDRINUSE:
                    continue  # This machine has no IPv6.
                raise CliError(
                    f"Cannot listen on {join_host_port(one, port)}: {error.strerror}. Choose "
                    "another address, or another local port with LOCAL_PORT:PORT."
                ) from None
            port = sockets[-1].getsockname()[1]
    return sockets


def _accept_forever(client: Client, reference: str, selector: selectors.BaseSelector) -> None:
    free_slots = threading.Semaphore(_CONNECTIONS_MAX)
    is_ending = threading.Event()
    click.get_current_context().call_on_close(is_ending.set)

    def forward(sock: socket.socket, port: int) -> None:
        # A local program that hangs up has no need of a message.
        with sock, suppress(OSError):
            try:
                sock.setblocking(True)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                forward_connection(client, _choose_task(client, reference).id, port, sock)
            except (SwarmError, CliError) as error:
                # After Ctrl-C, every open connection fails.
                if not is_ending.is_set():
                    message = f"A connection to {reference}:{port} failed. {error.message}"
                    click.echo(message, err=True)
            finally:
                free_slots.release()

    while True:
        for key, _ in selector.select():
            assert isinstance(key.fileobj, socket.socket)
            with suppress(BlockingIOError, ConnectionAbortedError):
                sock, _ = key.fileobj.accept()
                free_slots.acquire()
                threading.Thread(target=forward, args=(sock, key.data), daemon=True).start()


def _choose_task(client: Client, reference: str) -> api.Task:
    """Return the oldest running task, so that connections reach the same replica while it lives.

    A task that is being stopped or isn't healthy yet comes last.
    """
    tasks = find_running_tasks(client, reference)
    if not tasks:
        raise CliError(
            f"{reference} has no running task. Find out why with `swarmctl explain service "
            f"{quote_operand(reference.partition('.')[0])}`."
        )
    return max(tasks, key=lambda one: (is_desired_running(one), one.status.state))
