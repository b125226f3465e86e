"""`swarmctl volume move` and `cancel`: take data to another node, and end transfers."""

from __future__ import annotations

from typing import Any

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.session import Session
from swarm.cli.volume import transfers
from swarm.client.operations.data.transfer_previews import preview_transfers
from swarm.client.operations.data.transfers import find_running
from swarm.model.quoting import quote_operand
from swarm.model.transfers import describe_transfer


@docker_command(
    "move",
    help="Move a stack's volumes and their tasks to another node",
    epilog="The data is copied while the tasks run. They stop only for the last changes. If their "
    "node is down, they continue with the standby's copy, and no longer wait for the node. You can "
    "also name a service that has no stack, or one of the volumes.",
)
@transfers.force_flag
@click.option(
    "--to",
    "to_node",
    type=flags.NODE,
    default="",
    help="Move to this node (default: the standby, if any)",
)
@transfers.transfer_flags
@click.argument("name", metavar="STACK")
@click.pass_obj
def move(
    session: Session, force: bool, detach: bool, quiet: bool, plan: bool, **fields: Any
) -> int | None:
    client = session.client
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, **fields)
    preview = preview_transfers(client, request)
    if plan:
        return transfers.print_transfer_plan(preview.lines, preview.warnings)
    shown = preview.warnings if preview.request.replace_silent else []
    if preview.request.replace_silent:
        transfers.confirm_preview(preview, force=force, quiet=quiet)
    return transfers.run_transfers(
        client, preview.request, detach=detach, quiet=quiet, shown_warnings=shown
    )


@docker_command(
    "cancel",
    help="Cancel the running backups, restores and moves of a stack",
    epilog="The data stays as it was, and stopped tasks start again. You can also name a service "
    "that has no stack, or one of the volumes.",
)
@click.argument("name", metavar="STACK")
@click.pass_obj
def cancel(session: Session, name: str) -> None:
    views = find_running(session.client, name)
    if not views:
        raise CliError(f"No backup, restore or move of {name} runs. See `swarmctl volume ls`.")
    for view in views:
        session.client.transfers.cancel(view.transfer.id)
        click.echo(f"Cancelled the {describe_transfer(view.transfer)}.")
        if view.transfer.by_drain:
            end = f"swarmctl node update --availability active {quote_operand(view.hostname)}"
            print_warnings([f"The drain will try again. To end the drain, run `{end}`."])
