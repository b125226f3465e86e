"""`swarmctl cluster`: backs up and restores the cluster's state and images."""

from __future__ import annotations

import contextlib
import io
import sys
import time
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import IO

import click

from swarm import api
from swarm.cli.backup.lost import restore_lost
from swarm.cli.cluster.flags import advertise_addr_option, listen_addr_option
from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.flags import docker_bool_option, list_option
from swarm.cli.framework.input_files import read_env_files
from swarm.cli.framework.passwords import password_file_flag, read_password
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import time_ago
from swarm.client import Client
from swarm.host import regular_file
from swarm.host.disk import FatalDiskError, fsync_folder, sync_file
from swarm.host.whole_files import open_atomic
from swarm.model.services.schedules import is_scheduled
from swarm.model.text import format_count, join_names, truncate_id
from swarm.model.transfers import NODE_SCHEME

_CHUNK_BYTES = 256 << 10
no_images_flag = docker_bool_option("--no-images", help="Leave out the backup's images")

cluster = DockerGroup(
    "cluster",
    help="Back up, restore and upgrade the cluster",
    lazy=[LazyCommand("upgrade", "machines.upgrade:upgrade")],
)


@cluster.command(
    "backup",
    help="Save the cluster's state and images to an encrypted file",
    epilog="The file has no volumes. To back up everything to your backup targets, run `swarmctl "
    "backup create`.",
)
@no_images_flag
@password_file_flag
@click.argument("file", metavar="FILE|-")
@click.pass_obj
def backup(session: Session, file: str, no_images: bool, password_file: str | None) -> None:
    password = read_password(password_file, confirm=True)
    if file == "-":
        _to_stdout(_warn(session.client.cluster.backup(password, without_images=no_images)))
    else:
        save_backup(session.client, Path(file), password, without_images=no_images)


def save_backup(client: Client, path: Path, password: str, *, without_images: bool) -> None:
    answers = _warn(client.cluster.backup(password, without_images=without_images))
    with _open_atomic(path) as target:
        size = _write_backup(answers, target)
    click.echo(f"Backed up the swarm to {path} ({size} bytes).")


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
        with open_atomic(path, 0o600) as target:
            yield target
            target.flush()
            sync_file(target.fileno(), path)
        fsync_folder(path.parent)
    except (OSError, FatalDiskError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise CliError(f"cannot write {path}: {reason}. The old file is unchanged.") from None


@cluster.command(
    "restore",
    help="Create a new cluster from a backup",
    epilog="SOURCE is a target such as s3:https://HOST/BUCKET, the folder of a target on a node, a "
    "file, or - for stdin. From a target, the latest backup is restored unless you name a BACKUP. "
    "If the command is interrupted, run it again.",
)
@advertise_addr_option
@docker_bool_option(
    "--allow-outbound", help="Let a rehearsal's services reach the outside with the real secrets"
)
@list_option("--env-file", help="Read AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from a file")
@listen_addr_option
@no_images_flag
@password_file_flag
@docker_bool_option(
    "--rehearse", help="Try a restore with volumes, and leave the living cluster alone"
)
@docker_bool_option(
    "--volumes", help="Also restore the volumes of the nodes that don't return, from their backups"
)
@click.argument("source")
@click.argument("backup_id", metavar="[BACKUP]", default="")
@click.pass_obj
def restore(
    session: Session,
    source: str,
    backup_id: str,
    advertise_addr: str | None,
    allow_outbound: bool,
    env_file: Sequence[str],
    listen_addr: str | None,
    no_images: bool,
    password_file: str | None,
    rehearse: bool,
    volumes: bool,
) -> None:
    if allow_outbound and not rehearse:
        raise CliError("--allow-outbound needs --rehearse", EXIT_USAGE)
    location = _location_of(source)
    if not location and (env_file or backup_id):
        raise CliError(
            f"{source} is no target, so --env-file and BACKUP don't apply. To change a target's "
            "keys after the restore, run `swarmctl backup target update`."
        )
    with contextlib.nullcontext(io.BytesIO()) if location else _open_input(source) as file:
        settings = api.RestoreSettings(
            advertise_address=advertise_addr or "",
            listen_address=listen_addr or "",
            passphrase=read_password(password_file, confirm=False),
            location=location,
            environment=read_env_files(env_file, session.environment),
            backup_id=backup_id,
            is_test_restore=rehearse,
            allow_outbound=allow_outbound,
            without_images=no_images,
        )
        answer = session.client.daemon.restore(_restore_requests(file, settings))
    _describe_restore(answer)
    if rehearse:
        _describe_test_restore(session.client)
    else:
        click.echo(
            "Keep the old managers switched off. Find nodes that are down with 'swarmctl node ls', "
            "and remove the ones that won't return. If data was moved or restored after this "
            "backup, its service can run on the older data until the new node is up.\n"
            "To add managers, run 'swarmctl swarm join-token manager'."
        )
        _list_tokens(session.client)
    if volumes or rehearse:
        restore_lost(session.client)


def _location_of(source: str) -> str:
    """Return the address or the absolute folder of a target, or "" if the source is a file."""
    if source.startswith(NODE_SCHEME):
        raise CliError(
            f"Only a cluster can reach {source}. Run this command on that machine, or copy the "
            "target from there. Then give its folder, such as /var/lib/swarm/worker/backups/NAME."
        )
    if source.startswith("s3:"):
        return source
    return str(Path(source).resolve()) if Path(source).is_dir() else ""


def _describe_restore(answer: api.RestoreResponse) -> None:
    count_by_noun = {"service": answer.services, "node": answer.nodes, "image": answer.images}
    contents = ", ".join(format_count(count, noun) for noun, count in count_by_noun.items())
    if answer.was_restored:
        click.echo(
            f"This node has already restored swarm {answer.cluster_id} from this backup: "
            f"{contents}. To start over, run `swarmctl leave --force`."
        )
    else:
        origin = f"revision {answer.store_version}"
        if answer.HasField("backup"):
            age = time_ago(answer.backup.taken_at_ns).lower()
            origin = f"backup {truncate_id(answer.backup.id)}, taken {age}"
        click.echo(
            f"Restored swarm {answer.cluster_id} from {origin}: {contents}.\n"
            f"This node ({answer.node_id}) is now its only manager, at {answer.join_address}."
        )
    if names := join_names(answer.missing_images):
        print_warnings([f"These images weren't restored: {names}. Build or load them again."])


def _describe_test_restore(client: Client) -> None:
    reach = "They can send mail, and reach whatever this machine can reach."
    if any(network.sealed for network in client.networks.list()):
        reach = "They answer on their ports, but can't reach the outside."
    click.echo(
        "This is a test restore. It only reads the backup targets, starts no job, tells no "
        "channel, and can't reach the living cluster's nodes.\nYour services do run here with "
        f"their real secrets. {reach}\nTo end the test restore, run `swarmctl leave --force`."
    )
    services = (view.service for view in client.services.list())
    if names := sorted(row.name for row in services if row.run_skipped or is_scheduled(row)):
        click.echo(
            "These services don't run, because they are jobs, write to a file server or can't be "
            f"kept from the outside: {join_names(names, 20)}."
        )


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
        return contextlib.nullcontext(regular_file.open_stdin())
    try:
        return Path(file).open("rb")
    except OSError as error:
        raise CliError(f"cannot read {file}: {error.strerror}") from None
