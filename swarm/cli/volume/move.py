"""`swarmctl volume move`: takes a volume and its tasks to another node."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.session import Session
from swarm.cli.volume import transfers
from swarm.client.operations.transfer_previews import describe_services
from swarm.model.transfers import name_volumes


@docker_command(
    "move",
    help="Move a volume and its tasks to another node",
    epilog="The data is copied while the tasks run. They stop only for the last changes. Volumes "
    "that a task mounts together move together.",
)
@click.option("--to", type=flags.NODE, help="Move to this node (default: the scheduler chooses)")
@transfers.transfer_flags
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def move(
    session: Session,
    name: str,
    to: str | None,
    node: str | None,
    cancel: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    client, kind = session.client, api.TRANSFER_KIND_MOVE
    request = api.CreateTransferRequest(kind=kind, volume=name, node=node or "", to_node=to or "")
    if cancel:
        return transfers.cancel_transfers(client, request, plan=plan)
    if plan:
        view = transfers.preview_transfer(client, request)
        names, to = (
            name_volumes(view.transfer.volumes, view.transfer),
            view.to_hostname or "another node",
        )
        stops = describe_services([view], "stop while the last changes are copied")
        return transfers.print_transfer_plan(
            [f"Move {names} from {view.hostname} to {to}.", *stops]
        )
    return transfers.run_transfer(client, request, detach=detach, quiet=quiet)
