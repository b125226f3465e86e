"""`swarmctl cp`, `volume cp` and `top`: copy files and list processes on any node."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial

import click

from swarm import api
from swarm.cli.container.exec import container_task
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import NODE, docker_bool_option, ignored_option, option_group
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import key_column, print_list
from swarm.client import Client, NotFoundError
from swarm.client.client import FilePlace
from swarm.client.copying import copy_in, copy_out
from swarm.client.operations.container_lookup import find_container
from swarm.host.regular_file import open_stdin
from swarm.images.tar_streams import is_plain_tar

_CHUNK_BYTES = 1 << 20
# A tar archive ends with two empty blocks.
_END_MARK = bytes(1024)

copy_flags = option_group(
    docker_bool_option("--archive", "-a", help="Archive mode (copy all uid/gid information)"),
    docker_bool_option("--follow-link", "-L", help="Always follow symbol link in SRC_PATH"),
    click.argument("source"),
    click.argument("target"),
)


@docker_command(
    "cp",
    usage="[OPTIONS] [CONTAINER:]SRC_PATH [CONTAINER:]DEST_PATH",
    help="Copy files/folders between a container and the local filesystem",
    epilog="Use - as the local path to read a tar archive from STDIN or to write one to STDOUT.",
)
@copy_flags
@ignored_option("--quiet", "-q", help="Suppress progress output during copy (always on)")
@click.pass_obj
def cp(session: Session, source: str, target: str, **flags: bool) -> None:
    from_container, source = split_container_path(source)
    to_container, target = split_container_path(target)
    if from_container and to_container:
        raise CliError("copying between containers is not supported")
    if not (from_container or to_container):
        raise CliError("must specify at least one container source")
    client = session.client
    task_id = _task_with_files(client, from_container or to_container).id
    copy_files(client, task_id, source, target, is_upload=bool(to_container), **flags)


@docker_command(
    "cp",
    usage="[OPTIONS] [VOLUME:]SRC_PATH [VOLUME:]DEST_PATH",
    help="Copy files/folders between a volume and the local filesystem",
    epilog="The volume's services may be stopped. A path starts inside the volume, so leave out "
    "the container's mount point. Without --archive, a file in the volume keeps its owner and "
    "mode, and a new one gets its folder's owner. Use - as the local path for a tar archive.",
)
@copy_flags
@click.option("--node", type=NODE, default="", help="Choose the node, if several have the volume")
@click.pass_obj
def volume_cp(session: Session, source: str, target: str, node: str, **flags: bool) -> None:
    from_volume, source = split_container_path(source)
    to_volume, target = split_container_path(target)
    if bool(from_volume) == bool(to_volume):
        raise CliError("Exactly one of the paths must be in a volume. Write it as VOLUME:PATH.")
    place = api.VolumePlace(name=from_volume or to_volume, node_id=node)
    copy_files(session.client, place, source, target, is_upload=bool(to_volume), **flags)


def copy_files(
    client: Client,
    place: FilePlace,
    source: str,
    target: str,
    *,
    is_upload: bool,
    archive: bool,
    follow_link: bool,
) -> None:
    """Copy files. The local path "-" stands for a tar archive on stdin or stdout."""
    if not is_upload and target == "-":
        sys.stdout.buffer.writelines(client.tasks.read_files(place, source)[1])
    elif is_upload and source == "-":
        _upload_stdin(client, place, target, keep_owner=archive)
    else:
        copy = copy_in if is_upload else copy_out
        copy(client, place, source, target, follow_link=follow_link, keep_owner=archive)


def _upload_stdin(client: Client, place: FilePlace, folder: str, *, keep_owner: bool) -> None:
    """Send the archive on stdin. Raise CliError if it stops between two files.

    Nodes accept such an archive, because Docker does and its clients may rely on that.
    """
    is_cut_off = False

    def read_chunks() -> Iterator[bytes]:
        nonlocal is_cut_off
        head = tail = b""
        for data in iter(partial(open_stdin().read, _CHUNK_BYTES), b""):
            head, tail = head or data, tail[-len(_END_MARK) :] + data[-len(_END_MARK) :]
            yield data
        is_cut_off = is_plain_tar(head) and not tail.endswith(_END_MARK)

    client.tasks.write_files(place, folder, read_chunks(), keep_owner=keep_owner)
    if is_cut_off:
        raise CliError(
            "The archive on stdin is cut off, so only its first files were copied. Check the "
            "command that writes it, and copy again."
        )


def split_container_path(text: str) -> tuple[str, str]:
    """Split "CONTAINER:PATH". The container is "" for a local path, such as "./a:b"."""
    container, colon, path = text.partition(":")
    return (container, path) if colon and not text.startswith(("/", ".")) else ("", text)


def _task_with_files(client: Client, reference: str) -> api.Task:
    """Return a container's latest task, even if it has exited, or a service's running task."""
    try:
        newest = find_container(client, reference).task
    except NotFoundError:  # It may be a service, a task or a `container_name`.
        newest = None
    return newest.task if newest is not None else container_task(client, reference)


@docker_command(
    "top",
    usage="CONTAINER [ps OPTIONS]",
    help="Display the running processes of a container",
    trailing_command=True,
)
@click.argument("reference", metavar="CONTAINER")
@click.argument("ps_args", nargs=-1)
@click.pass_obj
def top(session: Session, reference: str, ps_args: tuple[str, ...]) -> None:
    task = container_task(session.client, reference)
    print_processes(session.client, task.id, " ".join(ps_args))


def print_processes(client: Client, task_id: str, ps_args: str = "") -> None:
    table = client.tasks.list_processes(task_id, ps_args)
    columns = [key_column(f"Cell{number}", title) for number, title in enumerate(table.titles)]
    rows = [{f"Cell{number}": cell for number, cell in enumerate(r.cells)} for r in table.rows]
    print_list(rows, columns, format=None)
