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
from swarm.model.transfers import name_volumes
from swarm.model.units import human_size, truncate_id

_COLUMNS = (
    Column("ID", "ID", truncate_id),
    Column("TakenAt", "TAKEN AT"),
    Column("TakenSince", "TAKEN"),
    Column("Size", "SIZE"),
    Column("Node", "NODE"),
    Column("Volumes", "VOLUMES"),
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
    "together. For backups on a schedule, give the service the label swarm.backup=TARGET.",
)
@click.option(
    "--to", type=flags.TARGET, help="Back up to this target (default: the label swarm.backup)"
)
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
    client, kind = session.client, api.TRANSFER_KIND_BACKUP
    request = api.CreateTransferRequest(kind=kind, volume=name, node=node or "", origin=to or "")
    if cancel:
        return transfers.cancel_transfers(client, request, plan=plan)
    if plan:
        view = transfers.preview_transfer(client, request)
        names = name_volumes(view.transfer.volumes, view.transfer)
        place = f"{view.target_name}/{view.transfer.repository}"
        pauses = transfers.describe_services(view, "are paused for up to swarm.snapshot.max-pause")
        return transfers.print_transfer_plan(
            [f"Back up {names} on {view.hostname} to {place}.", *pauses]
        )
    return transfers.run_transfer(client, request, detach=detach, quiet=quiet)


@docker_command("backups", help="List the backups of a volume, newest first")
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
    rows = map(_to_row, reversed(session.client.volumes.list_backups(request).backups))
    print_list(rows, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


def _to_row(found: api.VolumeBackup) -> dict[str, object]:
    return {
        "ID": found.id,
        "TakenAt": transfers.format_time(found.taken_at_ns),
        "TakenSince": time_ago(found.taken_at_ns),
        "Size": human_size(found.size_bytes, 3) if found.size_bytes else "",
        "Node": found.hostname,
        "Volumes": name_volumes(found.volumes),
    }
