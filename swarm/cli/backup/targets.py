"""`swarmctl backup target`: manages the places to which volumes are backed up."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import EXIT_USAGE, CliError, act_on_each, print_warnings
from swarm.cli.framework.input_files import read_env_files
from swarm.cli.framework.passwords import password_file_flag, read_password
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list, tabulate, time_ago
from swarm.client import Client
from swarm.model.quantities import human_size
from swarm.model.services.settings import BACKUP, BACKUP_KEEP, BACKUP_SCHEDULE, NO_BACKUP
from swarm.model.text import format_count
from swarm.model.transfers import NODE_SCHEME
from swarm.model.volumes import is_folder

# Nodes measure their volumes in the background. The summary leaves out a size that takes longer.
_MEASURE_S, _MEASURE_POLL_S = 3.0, 0.25

_settings_flags = flags.option_group(
    flags.list_option(
        "--env-file", help="Read AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from a file"
    ),
    flags.docker_bool_option(
        "--default",
        "is_default",
        default=None,
        help="Back up all volumes and the cluster's state to this target",
    ),
    click.option(
        "--schedule",
        type=flags.STRING,
        help=f"Back up at these times, as a cron expression in UTC ({BACKUP_SCHEDULE.default})",
    ),
    click.option(
        "--keep", type=flags.STRING, help=f"Keep this many backups ({BACKUP_KEEP.default})"
    ),
)

target = DockerGroup("target", help="Manage where backups are stored")


@target.command(
    "add",
    help="Add an S3 bucket or a node as a place for backups",
    epilog="LOCATION is s3:https://HOST/BUCKET or node:HOSTNAME. If the cluster has no default "
    "target, this one becomes the default, unless you pass --default=false. The password encrypts "
    "the backups. Keep a copy of it outside the cluster, because nobody can restore without it.",
)
@password_file_flag
@_settings_flags
@click.argument("name")
@click.argument("location")
@click.pass_obj
def add(
    session: Session, password_file: str | None, env_file: Sequence[str], **fields: Any
) -> None:
    request = api.CreateBackupTargetRequest(
        environment=read_env_files(env_file, session.environment),
        password=read_password(password_file, confirm=True),
        **fields,
    )
    added = session.client.backup_targets.create(request)
    click.echo(added.name)
    _print_summary(session.client, added)
    click.echo(
        "Keep the password outside the cluster. Without it, nobody can restore these backups.",
        err=True,
    )


@target.command(
    "update",
    help="Change the keys, schedule or retention of a target, or make it the default",
    epilog="New keys replace the old ones only if they open the target. A service's labels come "
    "before --schedule and --keep.",
)
@_settings_flags
@click.argument("reference", metavar="TARGET")
@click.pass_obj
def update(session: Session, env_file: Sequence[str], **fields: Any) -> None:
    environment = read_env_files(env_file, session.environment)
    if env_file and not environment:
        raise CliError("The --env-file sets no variable, so nothing was changed.")
    request = api.UpdateBackupTargetRequest(environment=environment, **fields)
    if not (environment or request.schedule or request.keep or request.HasField("is_default")):
        raise CliError("Give --env-file, --default, --schedule or --keep.", EXIT_USAGE)
    answer = session.client.backup_targets.update(request)
    click.echo(answer.backup_target.name)
    print_warnings(answer.warnings)
    if request.is_default:
        _print_summary(session.client, answer.backup_target)


@target.command("ls", aliases=("list",), help="List backup targets")
@flags.format_option()
@flags.quiet_option("Only display names")
@click.pass_obj
def ls(session: Session, format: str | None, quiet: bool) -> None:
    calls = session.client.backup_targets
    state = next((one for one in calls.list_coverage() if not one.name), api.Coverage())
    targets = sorted(calls.list(), key=lambda one: one.name)
    print_list(targets, _list_columns(state), format=format, quiet=quiet, quiet_field="Name")
    if state.problem and not (quiet or format):
        print_warnings([state.problem])


@target.command(
    "rm",
    aliases=("remove",),
    help="Remove one or more backup targets",
    epilog="No backup is deleted. To read them again, add the target with the same name, location "
    "and password.",
)
@click.argument("references", metavar="TARGET", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: tuple[str, ...]) -> None:
    act_on_each(references, lambda one: print_warnings(session.client.backup_targets.remove(one)))


def _print_summary(client: Client, target: api.BackupTarget) -> None:
    """Say on stderr what the target gets from now on, and what it doesn't."""
    coverage = client.backup_targets.list_coverage()
    planned = [one for one in coverage if one.name and one.planned_target == target.name]
    copied = [one for one in planned if one.node_id not in ("", target.node_id)]
    lines = [_describe_plan(target), *_tabulate_stacks(client, copied)]
    if target.is_default:
        lines.append(f"To leave a service out, give it the label {BACKUP.label}={NO_BACKUP}.")
        lines.append("To make the first backup now, run `swarmctl backup create`.")
    click.echo("\n".join(lines), err=True)
    print_warnings(
        dict.fromkeys(one.problem for one in planned if one.problem and one not in copied)
    )


def _describe_plan(target: api.BackupTarget) -> str:
    schedule = target.schedule or BACKUP_SCHEDULE.default
    when = f'on the schedule "{schedule}" (UTC)'
    if schedule == BACKUP_SCHEDULE.default:
        when = "every night"
    elif not BACKUP_SCHEDULE.parse(schedule):
        when = "only when you start a backup"
    if not target.is_default:
        return (
            f"Services with the label {BACKUP.label}={target.name} are backed up to this target "
            f"{when}. To send everything there, run "
            f"`swarmctl backup target update --default {target.name}`."
        )
    hostname = target.location.removeprefix(NODE_SCHEME)
    volumes = f"all volumes that aren't on {hostname}" if target.node_id else "all volumes"
    return (
        f"From now on, {volumes} and the cluster's own state are backed up to {target.name} "
        f"{when}. Services pause briefly for this."
    )


def _tabulate_stacks(client: Client, data: Sequence[api.Coverage]) -> list[str]:
    """Return a line for each stack, and for each service that is in none."""
    size_by_place = _measure(client, {(c.name, c.node_id) for c in data if not is_folder(c.name)})

    def list_rows() -> Iterator[Sequence[str]]:
        for owner in sorted({one.owner.name for one in data}):
            own = [one for one in data if one.owner.name == owner]
            counts = Counter("folder" if is_folder(one.name) else "volume" for one in own)
            amounts = [format_count(counts[noun], noun) for noun in sorted(counts, reverse=True)]
            sizes = [size_by_place.get((one.name, one.node_id)) for one in own]
            total = human_size(sum(filter(None, sizes)), 3)
            if None in sizes:
                total = f"over {total}" if any(sizes) else ""
            yield owner, ", ".join(amounts), total

    return [line.rstrip() for line in tabulate(list_rows()).splitlines()]


def _measure(client: Client, places: set[tuple[str, str]]) -> dict[tuple[str, str], int]:
    """Map each volume's name and node to its size in bytes, if its node has measured it in time."""
    deadline = time.monotonic() + _MEASURE_S
    while places:
        measured = (one for one in client.volumes.list().volumes if one.HasField("size_bytes"))
        size_by_place = {(one.name, one.node_id): one.size_bytes for one in measured}
        if places <= size_by_place.keys() or time.monotonic() > deadline:
            return size_by_place
        time.sleep(_MEASURE_POLL_S)
    return {}


def _list_columns(state: api.Coverage) -> Columns[api.BackupTarget]:
    def describe_last_backup(target: api.BackupTarget) -> str:
        return time_ago(state.last.taken_at_ns) if state.last_target == target.name else ""

    return (
        Column("ID", "ID", lambda t: t.id, default=False),
        Column("Name", "NAME", lambda t: t.name),
        # Only admins see a target's location and settings.
        Column("Location", "LOCATION", lambda t: t.location),
        Column("Default", "DEFAULT", lambda t: t.is_default),
        Column(
            "Schedule", "SCHEDULE", lambda t: t.location and (t.schedule or BACKUP_SCHEDULE.default)
        ),
        Column(
            "Keep", "KEEP", lambda t: t.location and (t.keep or BACKUP_KEEP.default), default=False
        ),
        Column("LastStateBackup", "LAST STATE BACKUP", describe_last_backup),
        Column("CreatedSince", "CREATED", lambda t: time_ago(t.meta.created_at_ns)),
    )
