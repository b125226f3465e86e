"""`swarmctl volume abandon` and `choose`: say which nodes' volumes the tasks use."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.session import Session
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import ask_to_abandon, print_plan
from swarm.client import Client

_choice_flags = flags.option_group(
    flags.docker_bool_option("--force", "-f", help="Don't ask before data is abandoned"),
    plan_flag,
    click.argument("names", metavar="VOLUME", nargs=-1, required=True),
)


@docker_command(
    "abandon",
    help="Let tasks start without a volume's data",
    epilog="The data stays on its node. VOLUME can also be the path of a bind-mounted folder.",
)
@flags.list_option("--node", "nodes", type=flags.NODE, help="Abandon only the volume on this node")
@click.option(
    "--service", type=flags.STRING, help="Only let this service's next change leave the data behind"
)
@flags.docker_bool_option("--undo", help="Let tasks use the volume again")
@_choice_flags
@click.pass_obj
def abandon(
    session: Session,
    nodes: Sequence[str],
    service: str | None,
    undo: bool,
    force: bool,
    plan: bool,
    names: Sequence[str],
) -> int | None:
    action = api.VOLUME_ACTION_UNDO if undo else api.VOLUME_ACTION_ABANDON
    request = api.ChooseVolumesRequest(
        names=names, nodes=nodes, action=action, force=force, service=service or ""
    )
    return _send_choice(session.client, request, plan)


@docker_command(
    "choose",
    help="Say which node's volume has the right data",
    epilog="Volumes of the same name on other nodes are abandoned. No data is deleted.",
)
@flags.list_option("--node", "nodes", type=flags.NODE, help="Use the volume on this node")
@_choice_flags
@click.pass_obj
def choose(
    session: Session, nodes: Sequence[str], force: bool, plan: bool, names: Sequence[str]
) -> int | None:
    action = api.VOLUME_ACTION_CHOOSE
    request = api.ChooseVolumesRequest(names=names, nodes=nodes, action=action, force=force)
    return _send_choice(session.client, request, plan)


def _send_choice(client: Client, request: api.ChooseVolumesRequest, plan: bool) -> int | None:
    change = api.PlannedChange(choose_volumes=request)
    if plan:
        return print_plan(client.cluster.plan([change]), None, can_check_index=False)
    request.force = request.force or ask_to_abandon(client, change, "--force")
    for one in client.volumes.choose(request):
        if request.service:
            may = "may" if request.action == api.VOLUME_ACTION_ABANDON else "may not"
            click.echo(f"Your next change {may} start {request.service} without {one.description}.")
        else:
            click.echo(f"{'Abandoned' if one.abandoned else 'Tasks can use'} {one.description}.")
    return None
