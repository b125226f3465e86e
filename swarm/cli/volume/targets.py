"""`swarmctl backup-target`: manages the places to which volumes are backed up."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import act_on_each
from swarm.cli.framework.passwords import read_password
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, print_list, time_ago
from swarm.cli.service.create import read_env_files
from swarm.cli.service.values import to_map

_COLUMNS = (
    Column("ID", "ID", default=False),
    Column("Name", "NAME"),
    Column("Location", "LOCATION"),
    Column("CreatedSince", "CREATED"),
)

backup_target = DockerGroup("backup-target", help="Manage where volumes are backed up to")


@backup_target.command(
    "add",
    help="Add an S3 bucket or a node as a place for backups",
    epilog="LOCATION is s3:https://HOST/BUCKET or node:HOSTNAME. The password encrypts the "
    "backups. Keep a copy of it outside the cluster, because nobody can restore without it.",
)
@click.option(
    "--password-file", type=flags.STRING, help="Read the password from a file (default: ask for it)"
)
@flags.list_option(
    "--env-file", help="Read AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from a file"
)
@click.argument("name")
@click.argument("location")
@click.pass_obj
def add(
    session: Session, name: str, location: str, password_file: str | None, env_file: Sequence[str]
) -> None:
    request = api.CreateBackupTargetRequest(
        name=name,
        location=location,
        environment=to_map(read_env_files(env_file, session.environment)),
        password=read_password(password_file, "password", confirm=True),
    )
    click.echo(session.client.backup_targets.create(request).name)
    click.echo(
        "Keep the password outside the cluster. Without it, nobody can restore these backups.\n"
        f"To back up a service's volumes every day, give it the label swarm.backup={name}.",
        err=True,
    )


@backup_target.command("ls", aliases=("list",), help="List backup targets")
@flags.format_option()
@flags.quiet_option("Only display names")
@click.pass_obj
def ls(session: Session, format: str | None, quiet: bool) -> None:
    targets = sorted(session.client.backup_targets.list(), key=lambda target: target.name)
    print_list(map(_to_row, targets), _COLUMNS, format=format, quiet=quiet, quiet_field="Name")


@backup_target.command(
    "rm",
    aliases=("remove",),
    help="Remove one or more backup targets",
    epilog="No backup is deleted. To read them again, add the target with the same name, location "
    "and password.",
)
@click.argument("references", metavar="TARGET", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: tuple[str, ...]) -> None:
    act_on_each(references, session.client.backup_targets.remove)


def _to_row(target: api.BackupTarget) -> dict[str, object]:
    return {
        "ID": target.id,
        "Name": target.name,
        "Location": target.location,
        "CreatedSince": time_ago(target.meta.created_at_ns),
    }
