"""`swarmctl backup`: makes, lists and deletes backups, and copies files out of them."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, LazyCommand, lazy_group
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings, try_each
from swarm.cli.framework.pruning import require_consent
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list, time_ago
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import EXIT_NOTHING_TO_DO
from swarm.cli.volume import transfers
from swarm.client import Client, SwarmError
from swarm.client.copying import copy_from_backup
from swarm.client.operations.data.backups import list_newest_first, require_snapshots
from swarm.client.operations.data.transfer_previews import (
    describe_source,
    preview_transfers,
)
from swarm.model.messages import copy_with
from swarm.model.quantities import human_size
from swarm.model.stacks.stacks import EMPTY_STACK_NAME
from swarm.model.text import format_count, truncate_id
from swarm.model.time.times import format_local_time, parse_past_time
from swarm.model.transfers import STATE_REPOSITORY, name_saved, name_volumes

_TYPES = ("backup", "snapshot")


def _describe_reason(saved: api.VolumeBackup) -> str:
    if saved.before_release:
        return f"before release {saved.before_release}"
    return "hourly" if saved.is_snapshot else ""


_COLUMNS: Columns[api.VolumeBackup] = (
    Column("ID", "ID", lambda one: one.id, truncate_id),
    Column("Type", "TYPE", name_saved),
    Column("Stack", "STACK", lambda one: _name_of(one.owner)),
    Column("TakenAt", "TAKEN AT", lambda one: format_local_time(one.taken_at_ns)),
    Column("TakenSince", "TAKEN", lambda one: time_ago(one.taken_at_ns)),
    Column("Size", "SIZE", lambda one: human_size(one.size_bytes, 3) if one.size_bytes else ""),
    Column("Release", "RELEASE", lambda one: one.release or ""),
    Column("Node", "NODE", lambda one: one.hostname),
    Column("Volumes", "VOLUMES", lambda one: name_volumes(one.volumes)),
    Column("Series", "SERIES", lambda one: one.series, truncate_id, default=False),
)
_RARE_COLUMNS: Columns[api.VolumeBackup] = (
    Column("Reason", "REASON", _describe_reason),
    Column("Lacks", "LACKS", lambda one: name_volumes(one.lacks) if one.lacks else ""),
    Column("Ended", "KEPT UNTIL PRUNED", lambda one: one.has_series_ended),
)

target_flag = click.option(
    "--target",
    type=flags.TARGET,
    default="",
    help="Use this target (default: that of the stack's backups)",
)
at_flag = click.option(
    "--at",
    "at_ns",
    type=flags.Value("time", lambda text: parse_past_time(text, time.time_ns())),
    help="Take the last backup or snapshot before this time (e.g. 14:05)",
)

backup = DockerGroup(
    "backup",
    help="Back up and restore your data",
    lazy=(
        LazyCommand("restore", "backup.restore:restore"),
        lazy_group("target", "backup.targets"),
    ),
)


@backup.command(
    "create",
    help="Back up a stack now, or everything",
    epilog="The services are paused for a moment. You can also name a service that has no stack, "
    "or one of the volumes. Without a name, all data is backed up, and then the cluster's state.",
)
@target_flag
@transfers.transfer_flags
@click.argument("name", metavar="STACK", required=False)
@click.pass_obj
def create(
    session: Session,
    name: str | None,
    target: str,
    node: str,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    client, lines = session.client, list[str]()
    if name == "":
        raise CliError(EMPTY_STACK_NAME)
    if node and not name:
        raise CliError("--node needs the name of a stack", EXIT_USAGE)

    def back_up(owner: str) -> None:
        is_state = owner == STATE_REPOSITORY
        kind = api.TRANSFER_KIND_STATE_BACKUP if is_state else api.TRANSFER_KIND_BACKUP
        request = api.CreateTransferRequest(kind=kind, name=owner, node=node, target=target)
        if plan:
            preview = preview_transfers(client, request)
            lines.extend(preview.lines)
            print_warnings(preview.warnings)
        else:
            transfers.run_transfers(client, request, detach=detach, quiet=quiet)

    if name:
        back_up(name)
    else:
        coverage = client.backup_targets.list_coverage()
        owners = {one.owner.name for one in coverage if one.name and one.planned_target}
        unplanned = (one for one in coverage if one.name and one.owner.name not in owners)
        print_warnings(dict.fromkeys(one.problem for one in unplanned if one.problem))
        # Only admins see the state's coverage, and may back it up.
        is_state_hidden = owners and all(one.name for one in coverage)
        state = [] if is_state_hidden else [STATE_REPOSITORY]
        try:
            try_each([*sorted(owners), *state], back_up)
        except SwarmError as error:
            raise CliError(f"Some backups weren't made.\n{error.message}") from None
    return transfers.print_transfer_plan(lines) if plan else None


@backup.command(
    "ls",
    aliases=("list",),
    help="List a stack's backups and snapshots, or the latest backup of each stack",
    epilog=f"The name {STATE_REPOSITORY} stands for the cluster's state. If you have removed a "
    "stack's volumes, name the stack to see its backups. Backups of data that was restored, lost "
    "or removed are kept until you prune them. --target lists no snapshots.",
)
@flags.list_option(
    "--filter",
    "-f",
    "filters",
    type=flags.metavar("filter"),
    help='Provide filter values ("type=backup" or "type=snapshot")',
)
@target_flag
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option()
@click.argument("name", metavar="STACK", required=False)
@click.pass_obj
def ls(
    session: Session,
    name: str | None,
    filters: Sequence[str],
    target: str,
    format: str | None,
    no_trunc: bool,
    quiet: bool,
) -> None:
    client, types, errors = session.client, _read_types(filters), list[str]()
    if name is None:
        if "backup" not in types:
            raise CliError("To list snapshots, name a stack.", EXIT_USAGE)
        coverage = client.backup_targets.list_coverage()
        saved = (one for one in coverage if one.last_target and target in ("", one.last_target))
        latest = {one.last.id: one.last for one in saved}
        found = sorted(latest.values(), key=lambda one: one.taken_at_ns)[::-1]
        problems = dict.fromkeys(one.problem for one in coverage if one.problem)
        print_warnings(() if quiet or format else problems)
    else:
        answer = client.backups.list(name, target, with_snapshots="snapshot" in types)
        found, errors = list_newest_first(answer), list(answer.errors)
        if not (found or errors or _is_known(client, name)):
            raise CliError(f"{name} has no backups. Name a stack that is or was backed up.")
        found = [one for one in found if name_saved(one) in types]
    columns = (*_COLUMNS, *(column.hide_if_empty(found) for column in _RARE_COLUMNS))
    print_list(found, columns, format=format, quiet=quiet, no_trunc=no_trunc)
    if errors:
        raise CliError("\n".join(["The list is incomplete.", *errors]))


def _read_types(filters: Sequence[str]) -> Sequence[str]:
    """Return the types that --filter asks for. Raise CliError if it asks for anything else."""
    values_by_key = flags.parse_filters(filters)
    types = values_by_key.pop("type", _TYPES)
    if values_by_key or not set(types) <= set(_TYPES):
        raise CliError("--filter takes type=backup or type=snapshot", EXIT_USAGE)
    return types


def _is_known(client: Client, name: str) -> bool:
    coverage = client.backup_targets.list_coverage()
    return any(name in (one.name, _name_of(one.owner)) for one in coverage)


@backup.command(
    "prune",
    help="Delete a stack's backups that no longer expire",
    epilog="These are the backups of data that was restored, lost or removed. Backups of the same "
    "data are a series. Without SERIES, all of them are deleted. --plan lists them.",
)
@flags.docker_bool_option("--force", "-f", help="Do not prompt for confirmation")
@target_flag
@plan_flag
@click.argument("name", metavar="STACK")
@click.argument("series", metavar="SERIES", nargs=-1)
@click.pass_obj
def prune(
    session: Session, name: str, series: Sequence[str], target: str, force: bool, plan: bool
) -> int | None:
    calls = session.client.backups
    request = api.PruneBackupsRequest(name=name, target=target, series=series)
    found = calls.prune(copy_with(request, dry_run=True))
    if not found:
        click.echo(f"Nothing to delete. All backups of {name} expire by themselves.")
        return EXIT_NOTHING_TO_DO if plan else None
    ended = list(dict.fromkeys(one.series for one in found))
    lines = [f"This deletes these backups of {name}:"]
    lines += [_describe_series([one for one in found if one.series == key]) for key in ended]
    if plan:
        return transfers.print_transfer_plan(lines)
    if force:
        click.echo("\n".join(lines))
    else:
        require_consent("\n".join(lines), "--force")
    # Another series may have ended while the user was reading.
    request.series[:] = ended
    click.echo(f"Deleted {format_count(len(calls.prune(request)), 'backup')}.")
    return None


@backup.command(
    "cp",
    usage="[OPTIONS] STACK:VOLUME/PATH DEST_PATH|-",
    help="Copy a file or folder out of a backup or a snapshot",
    epilog="PATH starts inside the volume, so leave out the container's mount point. For a file or "
    "folder of a node, write STACK:/PATH. Use '-' as the destination to stream a tar archive to "
    "stdout.",
)
@flags.docker_bool_option("--archive", "-a", help="Archive mode (copy all uid/gid information)")
@click.option(
    "--backup",
    "backup_id",
    type=flags.STRING,
    default="",
    help="Read this backup or snapshot (default: the latest backup)",
)
@at_flag
@target_flag
@click.argument("source", metavar="STACK:VOLUME/PATH")
@click.argument("destination", metavar="DEST_PATH")
@click.pass_obj
def cp(session: Session, source: str, destination: str, archive: bool, **fields: Any) -> None:
    name, _, path = source.partition(":")
    if not (name and path and destination):
        raise CliError("Name a source such as shop:uploads/a.png, and a destination.", EXIT_USAGE)
    client, request = session.client, api.ReadBackupRequest(name=name, path=path, **fields)
    check_choice(request)
    if request.at_ns:
        require_snapshots(client)

    def announce(saved: api.VolumeBackup) -> None:
        if saved.is_snapshot or request.at_ns:
            click.echo(f"Reading {describe_source(saved)}.", err=True)

    if destination == "-":
        sys.stdout.buffer.writelines(client.backups.read(request, announce))
    else:
        copy_from_backup(client, request, destination, announce, keep_owner=archive)


def check_choice(request: api.CreateTransferRequest | api.ReadBackupRequest) -> None:
    """Raise CliError if the user has chosen both by ID and by time."""
    if request.backup_id and request.at_ns:
        raise CliError("--at can't be used with the ID of a backup or a snapshot", EXIT_USAGE)


def _describe_series(backups: Sequence[api.VolumeBackup]) -> str:
    last = backups[-1]
    return (
        f"  series {truncate_id(last.series)}: {format_count(len(backups), 'backup')} of "
        f"{name_volumes(last.volumes)}, the newest from {format_local_time(last.taken_at_ns)}"
    )


def _name_of(owner: api.DatasetOwner) -> str:
    return owner.name or STATE_REPOSITORY
