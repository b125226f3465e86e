"""`swarmctl node rm`: removes nodes."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, act_on_each, print_warnings
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.node.stolen import remove_stolen
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import print_plan


@docker_command(
    "rm",
    usage="[OPTIONS] NODE [NODE...]",
    aliases=("remove",),
    help="Remove one or more nodes from the swarm",
)
@docker_bool_option("--force", "-f", help="Force remove a node from the swarm")
@docker_bool_option("--abandon-volumes", help="Give up the volumes and backups on the node")
@docker_bool_option(
    "--stolen", help="Also replace the keys that the node knew, and list its secrets"
)
@plan_flag
@click.argument("nodes", nargs=-1, required=True)
@click.pass_obj
def rm(
    session: Session,
    nodes: tuple[str, ...],
    force: bool,
    abandon_volumes: bool,
    stolen: bool,
    plan: bool,
) -> int | None:
    client = session.client
    if stolen and plan:
        raise CliError("--plan can't be used with --stolen.")
    if stolen:
        remove_stolen(client, nodes, force=force, abandon_volumes=abandon_volumes)
        return None

    def removal_of(reference: str) -> api.PlannedChange:
        key = client.nodes.get(reference).node.id if reference == "self" else reference
        return api.PlannedChange(remove_node=api.RemoveNodeRequest(reference=key, force=force))

    def remove(reference: str) -> None:
        key = removal_of(reference).remove_node.reference
        print_warnings(client.nodes.remove(key, force=force, abandon_volumes=abandon_volumes))
        if abandon_volumes:
            print_warnings([f"Switch {reference} off, because its containers may still run."])

    if plan:
        answer = client.cluster.plan([removal_of(reference) for reference in nodes])
        return print_plan(answer, None, can_check_index=False)
    act_on_each(nodes, remove)
    return None
