"""`swarmctl node promote` and `demote`: change the role of nodes."""

from __future__ import annotations

from functools import partial

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import try_each
from swarm.cli.framework.session import Session
from swarm.cli.machines.access import follow_managers
from swarm.cli.node.update import change_node
from swarm.client import Client
from swarm.model.docker.enum_names import NODE_ROLE


@docker_command("promote", help="Promote one or more nodes to manager in the swarm")
@click.argument("nodes", metavar="NODE [NODE...]", nargs=-1, required=True)
@click.pass_obj
def promote(session: Session, nodes: tuple[str, ...]) -> None:
    done = "Node {} promoted to a manager in the swarm."
    try_each(nodes, partial(_set_role, session.client, "manager", done))
    follow_managers(session)


@docker_command("demote", help="Demote one or more nodes from manager in the swarm")
@click.argument("nodes", metavar="NODE [NODE...]", nargs=-1, required=True)
@click.pass_obj
def demote(session: Session, nodes: tuple[str, ...]) -> None:
    done = "Manager {} demoted in the swarm."
    try_each(nodes, partial(_set_role, session.client, "worker", done))


def _set_role(client: Client, role: str, done: str, reference: str) -> None:
    def change(spec: api.NodeSpec) -> None:
        spec.role = NODE_ROLE.value_of(role)

    if client.nodes.get(reference).node.spec.role == NODE_ROLE.value_of(role):
        click.echo(f"Node {reference} is already a {role}.")
    else:
        change_node(client, reference, change)
        click.echo(done.format(reference))
