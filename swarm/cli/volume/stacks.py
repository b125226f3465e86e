"""`swarmctl stack backup`, `backups` and `restore`: all volumes of a stack at one instant."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, print_list
from swarm.cli.volume import transfers
from swarm.cli.volume.backups import BACKUP_COLUMNS, backup_fields, run_backup, to_flag
from swarm.cli.volume.restore import confirm_restore, force_flag
from swarm.client import Client
from swarm.client.operations.services import services_of
from swarm.client.operations.transfer_previews import describe_release, describe_undo
from swarm.model.stacks.stacks import EMPTY_STACK_NAME

_COLUMNS = (
    *BACKUP_COLUMNS,
    Column("Release", "RELEASE"),
    Column("Status", "STATUS"),
    Column("Volumes", "VOLUMES"),
)

_from_flag = click.option(
    "--from",
    "origin",
    type=flags.TARGET,
    help="Read this target (default: where the stack is backed up to)",
)


def _require_name(_ctx: click.Context, _parameter: click.Parameter, name: str) -> str:
    if name == "":
        raise CliError(EMPTY_STACK_NAME)
    return name


_stack_argument = click.argument("name", metavar="STACK", callback=_require_name)


@docker_command(
    "backup",
    help="Back up all volumes of a stack at one instant",
    epilog="The services are paused together for a moment. If one part fails, the others are "
    "kept, and the command exits with 1. A project of `swarmctl compose` is a stack too.",
)
@to_flag
@transfers.control_flags
@_stack_argument
@click.pass_obj
def backup(
    session: Session, name: str, to: str | None, cancel: bool, detach: bool, quiet: bool, plan: bool
) -> int | None:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, stack=name, origin=to or "")
    return run_backup(session.client, request, cancel=cancel, detach=detach, quiet=quiet, plan=plan)


@docker_command(
    "backups",
    help="List the backups of a stack, newest first",
    epilog="An incomplete backup lacks a volume, or doesn't show all volumes at the same instant.",
)
@_from_flag
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option()
@_stack_argument
@click.pass_obj
def backups(
    session: Session, name: str, origin: str | None, format: str | None, no_trunc: bool, quiet: bool
) -> None:
    request = api.ListBackupsRequest(stack=name, origin=origin or "")
    rows = (
        backup_fields(found)
        | {"Release": found.release or "", "Status": "whole" if found.is_whole else "incomplete"}
        for found in reversed(session.client.volumes.list_backups(request).stack_backups)
    )
    print_list(rows, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


@docker_command(
    "restore",
    usage="[OPTIONS] STACK [BACKUP]",
    help="Return all volumes of a stack to its latest whole backup, or to BACKUP",
    epilog="The services stop only after the download. Either all volumes are replaced, or none. "
    "The data that is replaced is kept for --undo. The services' settings stay as they are.",
)
@click.option(
    "--as", "as_name", type=flags.STRING, help="Restore into the volumes of this stack instead"
)
@_from_flag
@flags.docker_bool_option("--undo", help="Bring back the data that the latest restore has replaced")
@force_flag
@transfers.control_flags
@_stack_argument
@click.argument("backup_id", metavar="BACKUP", required=False)
@click.pass_obj
def restore(
    session: Session,
    name: str,
    backup_id: str | None,
    as_name: str | None,
    origin: str | None,
    undo: bool,
    force: bool,
    cancel: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    if undo and (backup_id or as_name or origin):
        raise CliError("--undo can't be used with a backup, --as or --from", EXIT_USAGE)
    # An unset variable in a script must not turn a copy into a restore of the original.
    if as_name == "":
        raise CliError("--as needs the name of a stack", EXIT_USAGE)
    client = session.client
    request = api.CreateTransferRequest(
        kind=api.TRANSFER_KIND_RESTORE,
        stack=name,
        origin=origin or "",
        backup_id=backup_id or "",
        as_name=as_name or "",
        undo=undo,
    )
    if cancel:
        return transfers.cancel_transfers(client, request, plan=plan)
    parts = transfers.preview_parts(client, request)
    part = parts[0].transfer.backup.part
    notes = describe_release(client, request, part.release)
    if code := confirm_restore(client, parts, notes, force=force, quiet=quiet, plan=plan):
        return code
    # A newer backup may have been made while the user was reading.
    request.backup_id = part.set_id
    next_steps = _list_next_steps(client, as_name or name, parts)
    return transfers.run_transfer(client, request, detach=detach, quiet=quiet, then=next_steps)


def _list_next_steps(client: Client, stack: str, parts: Sequence[api.TransferView]) -> list[str]:
    lines = describe_undo(parts)
    if not services_of(client, stack):
        lines.append(
            f"Stack {stack} has no services. Start them on this data with "
            f"`swarmctl stack deploy -c FILE {stack}`."
        )
    return lines
