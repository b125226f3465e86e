"""`swarmctl cluster`: backs up and restores the cluster's state and images."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import IO

import click

from swarm import api
from swarm.cli.cluster.group import advertise_addr_option, listen_addr_option
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import STRING, docker_bool_option
from swarm.cli.framework.passwords import read_password
from swarm.cli.framework.session import Session
from swarm.cli.volume.lost import restore_lost
from swarm.client import Client
from swarm.host import regular_file
from swarm.host.disk import FatalDiskError, fsync_folder, sync_file

_CHUNK_BYTES = 256 << 10
_PASSPHRASE_FILE = click.option(
    "--passphrase-file", type=STRING, help="Read the passphrase from a file (default: ask for it)"
)


cluster = DockerGroup("cluster", help="Back up and restore the cluster")


@cluster.command(
    "backup",
    help="Save the cluster's state and images to an encrypted file",
    epilog="Volumes have their own backups. See `swarmctl volume backup --help`.",
)
@docker_bool_option("--no-images", help="Leave out the images")
@_PASSPHRASE_FILE
@click.argument("file", metavar="FILE|-")
@click.pass_obj
def backup(session: Session, file: str, passphrase_file: str | None, no_images: bool) -> None:
    passphrase = read_password(passphrase_file, "passphrase", confirm=True)
    answers = _warn(session.client.cluster.backup(passphrase, without_images=no_images))
    if file == "-":
        _to_stdout(answers)
        return
    with _open_atomic(Path(file)) as target:
        size = _write_backup(answers, target)
    click.echo(f"Backed up the swarm to {file} ({size} bytes).")


def _warn(answers: Iterator[api.BackupResponse]) -> Iterator[api.BackupResponse]:
    for answer in answers:
        print_warnings(filter(None, [answer.warning]))
        yield answer


def _to_stdout(answers: Iterator[api.BackupResponse]) -> None:
    if sys.stdout.isatty():
        raise CliError(
            "The backup can't be shown in a terminal. Redirect stdout, or give a file name."
        )
    stdout = sys.stdout.buffer
    for number, answer in enumerate(answers):
        if answer.begins and number:
            raise CliError(
                "The connection to the manager was lost during the backup. Delete the "
                "unfinished output and run the command again."
            )
        stdout.write(answer.data)
    stdout.flush()


def _write_backup(answers: Iterator[api.BackupResponse], target: IO[bytes]) -> int:
    """Write the backup and return its size. Start over if the stream restarts after a failover."""
    for answer in answers:
        if answer.begins:
            target.seek(0)
            target.truncate()
        target.write(answer.data)
    return target.tell()


@contextlib.contextmanager
def _open_atomic(path: Path) -> Generator[IO[bytes]]:
    """Open a temporary file that replaces `path` once it is complete and synced to disk.

    Only its owner can read it, because a backup contains the cluster's root key.
    """
    if path.is_dir():
        raise CliError(f"{path} is a folder. Give a file name.")
    try:
        path = regular_file.resolve_target(path)
        with regular_file.open_atomic(path, 0o600) as target:
            yield target
            target.flush()
            sync_file(target.fileno(), path)
        fsync_folder(path.parent)
    except (OSError, FatalDiskError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise CliError(f"cannot write {path}: {reason}. The old file is unchanged.") from None


@cluster.command("restore", help="Create a new cluster from a backup")
@advertise_addr_option
@listen_addr_option
@docker_bool_option(
    "--volumes", help="Also restore the volumes of the nodes that don't return, from their backups"
)
@_PASSPHRASE_FILE
@click.argument("file", metavar="FILE|-")
@click.pass_obj
def restore(
    session: Session,
    file: str,
    advertise_addr: str | None,
    listen_addr: str | None,
    passphrase_file: str | None,
    volumes: bool,
) -> None:
    with _open_input(file) as source:
        settings = api.RestoreSettings(
            advertise_address=advertise_addr or "",
            listen_address=listen_addr or "",
            passphrase=read_password(passphrase_file, "passphrase", confirm=False),
        )
        answer = session.client.daemon.restore(_restore_requests(source, settings))
    click.echo(
        f"Restored swarm {answer.cluster_id} from revision {answer.store_version}: "
        f"{answer.services} services, {answer.nodes} nodes, {answer.images} images.\n"
        f"This node ({answer.node_id}) is "
        f"now its only manager, at {answer.join_address}.\nKeep the old managers switched "
        "off. Find nodes that are down with 'swarmctl node ls', and remove the ones that "
        "won't return.\nTo add managers, run 'swarmctl swarm join-token manager'."
    )
    _list_tokens(session.client)
    if volumes:
        restore_lost(session.client, force=True, plan=False, quiet=False)


def _list_tokens(client: Client) -> None:
    lines = [
        f"  {token.id} ({user.spec.annotations.name})"
        for user in client.users.list()
        for token in user.tokens
        if token.expires_at_ns > time.time_ns()
    ]
    if lines:
        click.echo(
            "These tokens are valid, even if you revoked them after the backup. Revoke them again "
            "with 'swarmctl user token rm ID':"
        )
        click.echo("\n".join(lines))


def _restore_requests(
    source: IO[bytes], settings: api.RestoreSettings
) -> Iterator[api.RestoreRequest]:
    yield api.RestoreRequest(settings=settings)
    while data := source.read(_CHUNK_BYTES):
        yield api.RestoreRequest(data=data)


def _open_input(file: str) -> contextlib.AbstractContextManager[IO[bytes]]:
    if file == "-":
        return contextlib.nullcontext(sys.stdin.buffer)
    try:
        return Path(file).open("rb")
    except OSError as error:
        raise CliError(f"cannot read {file}: {error.strerror}") from None
