"""`swarmctl volume backup` and `backups`: make and list the backups of a volume."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, print_list, time_ago
from swarm.cli.volume import transfers
from swarm.client import Client
from swarm.client.operations.transfer_previews import describe_left_out, describe_services
from swarm.model.transfers import name_volumes
from swarm.model.units import human_size, truncate_id

BACKUP_COLUMNS = (
    Column("ID", "ID", truncate_id),
    Column("TakenAt", "TAKEN AT"),
    Column("TakenSince", "TAKEN"),
    Column("Size", "SIZE"),
)
_COLUMNS = (
    *BACKUP_COLUMNS,
    Column("Node", "NODE"),
    Column("Volumes", "VOLUMES"),
    Column("Series", "SERIES", truncate_id),
    Column("Ended", "ENDED"),
    Column("StackBackup", "STACK BACKUP", truncate_id),
)

to_flag = click.option(
    "--to", type=flags.TARGET, help="Back up to this target (default: that of scheduled backups)"
)
from_flag = click.option(
    "--from",
    "origin",
    type=flags.TARGET,
    help="Read TARGET or TARGET/SERVICE (default: where the volume is backed up to)",
)


@docker_command(
    "backup",
    help="Back up a volume while its tasks run",
    epilog="The tasks are paused for a moment. Volumes that a task mounts together are backed up "
    "together. VOLUME can also be a folder that the label swarm.backup.folders names.",
)
@to_flag
@transfers.transfer_flags
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def backup(
    session: Session,
    name: str,
    to: str | None,
    node: str | None,
    cancel: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    kind = api.TRANSFER_KIND_BACKUP
    request = api.CreateTransferRequest(kind=kind, volume=name, node=node or "", origin=to or "")
    return run_backup(session.client, request, cancel=cancel, detach=detach, quiet=quiet, plan=plan)


def run_backup(
    client: Client,
    request: api.CreateTransferRequest,
    *,
    cancel: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    """Make, plan or cancel the backup of a volume or a stack, and return the exit code."""
    if cancel:
        return transfers.cancel_transfers(client, request, plan=plan)
    if not plan:
        return transfers.run_transfer(client, request, detach=detach, quiet=quiet)
    parts = transfers.preview_parts(client, request)
    lines = [
        f"Back up {name_volumes(view.transfer.volumes, view.transfer)} on {view.hostname} to "
        f"{view.target_name}/{view.transfer.repository}."
        for view in parts
    ]
    pauses = describe_services(parts, "are paused for up to swarm.snapshot.max-pause")
    return transfers.print_transfer_plan([*lines, *describe_left_out(parts), *pauses])


@docker_command(
    "backups",
    help="List the backups of a volume, newest first",
    epilog="A backup expires only older backups of its own series. A series that has ended stays "
    "until `swarmctl backup-target prune` deletes it.",
)
@from_flag
@transfers.node_flag
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option()
@click.argument("name", metavar="VOLUME", required=False)
@click.pass_obj
def backups(
    session: Session,
    name: str | None,
    origin: str | None,
    node: str | None,
    format: str | None,
    no_trunc: bool,
    quiet: bool,
) -> None:
    if not (name or origin):
        raise CliError("Name a volume, or a repository with --from TARGET/SERVICE.", EXIT_USAGE)
    request = api.ListBackupsRequest(volume=name or "", node=node or "", origin=origin or "")
    found = session.client.volumes.list_backups(request).backups
    if not found and "/" in request.origin:
        raise CliError(
            f"{origin} has no backups{f' of {name}' if name else ''}. Name a service that is or "
            "was backed up to this target."
        )
    rows = map(_to_row, reversed(found))
    print_list(rows, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


def _to_row(found: api.VolumeBackup) -> dict[str, object]:
    return backup_fields(found) | {
        "Node": found.hostname,
        "Series": found.series,
        "Ended": found.has_series_ended,
        "StackBackup": found.part.set_id,
    }


def backup_fields(found: api.VolumeBackup | api.StackBackup) -> dict[str, object]:
    return {
        "ID": found.id,
        "TakenAt": transfers.format_time(found.taken_at_ns),
        "TakenSince": time_ago(found.taken_at_ns),
        "Size": human_size(found.size_bytes, 3) if found.size_bytes else "",
        "Volumes": name_volumes(found.volumes),
    }
