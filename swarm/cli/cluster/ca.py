"""`swarmctl swarm ca`: shows and replaces the cluster's root certificate."""

from __future__ import annotations

import time

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.framework.session import Session
from swarm.client import Client
from swarm.client.operations.ca import follow_rotation
from swarm.model.cluster.ca import issuer_of, root_id_of
from swarm.model.quoting import quote_operand
from swarm.model.text import join_names

# Healthy nodes renew within this time, and aren't worth a line.
_HINT_DELAY_S = 3.0


@docker_command(
    "ca",
    help="Display and rotate the root CA",
    unsupported=("--ca-cert", "--ca-key", "--cert-expiry", "--external-ca"),
)
@docker_bool_option(
    "--detach", "-d", help="Exit immediately instead of waiting for the root rotation to converge"
)
@docker_bool_option("--force", help="Rotate even if this locks out old tokens or workers")
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@docker_bool_option("--rotate", help="Replace the root CA and the join tokens")
@click.pass_obj
def ca(session: Session, rotate: bool, force: bool, detach: bool, quiet: bool) -> None:
    client = session.client
    if rotate:
        client.cluster.rotate_root(force=force)
        if detach:
            return
        wait_for_rotation(client, quiet=quiet)
        if not quiet:
            click.echo(
                "The root and the join tokens are replaced. Make a new backup with `swarmctl "
                "backup create`, because nodes no longer trust the root in older ones.",
                err=True,
            )
    elif force or detach or quiet:
        raise CliError("--detach, --force and --quiet need --rotate.")
    click.echo(client.cluster.get().cluster.root_certificate_pem.decode().rstrip("\n"))


def wait_for_rotation(client: Client, *, quiet: bool = False) -> None:
    """Wait until the rotation has ended, and warn of nodes that have missed it."""
    began, shown = time.monotonic(), ""
    try:
        for awaited in follow_rotation(client):
            line = _describe_wait(awaited)
            if awaited and line != shown and not quiet and time.monotonic() > began + _HINT_DELAY_S:
                click.echo(shown := line, err=True)
    except KeyboardInterrupt:
        click.echo("The rotation continues. See `swarmctl explain cluster`.", err=True)
        raise
    root_id = root_id_of(client.cluster.get().cluster.root_certificate_pem)
    nodes = (view.node for view in client.nodes.list())
    if missed := sorted(node.description.hostname for node in nodes if issuer_of(node) != root_id):
        text = (
            f"These nodes are down, and trust an old root until they return: {join_names(missed)}."
        )
        print_warnings([text])


def _describe_wait(awaited: list[api.NodeView]) -> str:
    lost = (v for v in awaited if v.manager.reachability == api.REACHABILITY_UNREACHABLE)
    if names := sorted(view.node.description.hostname for view in lost):
        return (
            f"Waiting for manager {join_names(names)}, which can't be reached. Start or unlock it, "
            f"or run `swarmctl node demote {quote_operand(names[0])}`."
        )
    names = sorted(view.node.description.hostname for view in awaited)
    return f"Waiting for new certificates on {join_names(names)}."
