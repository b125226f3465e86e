"""`swarmctl image`: manages the images that the cluster distributes without a registry."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Generator, Mapping
from pathlib import Path
from typing import IO

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command
from swarm.cli.output.tables import Column, Columns, in_utc, print_list, time_ago
from swarm.client import NotFoundError
from swarm.client.operations.filters import NamedImage, matcher
from swarm.client.operations.images.images import (
    image_json,
    list_images,
    load_lines,
    prune_images,
    shown_ids,
)
from swarm.client.registry_logins import registry_auth
from swarm.host import regular_file
from swarm.host.whole_files import open_atomic
from swarm.model.docker.image import size_of
from swarm.model.quantities import human_size
from swarm.model.text import truncate_id

_NONE = "<none>"


image = DockerGroup(
    "image",
    help="Manage images",
    lazy=(LazyCommand("build", "image.build:build"),),
    unsupported=("history", "import"),
)


@image.command("ls", usage="[OPTIONS] [REPOSITORY[:TAG]]", aliases=("list",), help="List images")
@flags.ignored_option("--all", "-a", help="Show all images (always on)")
@flags.docker_bool_option("--digests", help="Show digests")
@flags.filter_option()
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option()
@click.argument("repository", required=False)
@click.pass_obj
def ls(
    session: Session,
    repository: str | None,
    digests: bool,
    filter: tuple[str, ...],
    format: str | None,
    no_trunc: bool,
    quiet: bool,
) -> None:
    is_named = matcher(session.client, "image", {"reference": [repository] if repository else []})
    found = list_images(session.client, flags.parse_filters(filter))
    rows = (NamedImage(*named) for named in found if is_named(named))
    print_list(rows, _list_columns(digests=digests), format=format, quiet=quiet, no_trunc=no_trunc)


image.add_command(inspect_command("image", image_json))


@image.command("load", help="Load an image from a tar archive or STDIN")
@click.option(
    "--input",
    "-i",
    "source",
    type=flags.STRING,
    help="Read from tar archive file, instead of STDIN",
)
@flags.ignored_option("--quiet", "-q", help="Suppress the load progress (always on)")
@click.pass_obj
def load(session: Session, source: str | None) -> None:
    if source is None and sys.stdin.isatty():
        raise CliError("requested load from stdin, but stdin is empty. Choose a file with --input.")
    with _open_input(source) as file:
        for line in load_lines(session.client, file):
            click.echo(line)


@image.command(
    "pull", help="Download an image from a registry", unsupported=("--all-tags", "-a", "--platform")
)
@flags.docker_bool_option("--quiet", "-q", help="Suppress verbose output")
@click.argument("reference", metavar="NAME[:TAG|@DIGEST]")
@click.pass_obj
def pull(session: Session, reference: str, quiet: bool) -> None:
    pull_image(session, reference, quiet=quiet)


def pull_image(session: Session, reference: str, *, quiet: bool) -> None:
    auth = registry_auth(session.environment, reference)
    for progress in session.client.images.pull(reference, registry_auth=auth):
        if progress.text and not quiet:
            click.echo(progress.text, nl=False)
        for loaded in progress.images:
            click.echo(loaded.names[0] if loaded.names else loaded.id)


@image.command(
    "push", help="Upload an image to a registry", unsupported=("--all-tags", "-a", "--platform")
)
@flags.docker_bool_option("--quiet", "-q", help="Suppress verbose output")
@click.argument("reference", metavar="NAME[:TAG]")
@click.pass_obj
def push(session: Session, reference: str, quiet: bool) -> None:
    auth = registry_auth(session.environment, reference)
    for progress in session.client.images.push(reference, registry_auth=auth):
        if not quiet:
            click.echo(progress.text, nl=False)


@image.command(
    "save", help="Save one or more images to a tar archive (streamed to STDOUT by default)"
)
@click.option("--output", "-o", type=flags.STRING, help="Write to a file, instead of STDOUT")
@click.argument("references", metavar="IMAGE", nargs=-1, required=True)
@click.pass_obj
def save(session: Session, references: tuple[str, ...], output: str | None) -> None:
    if output is None and sys.stdout.isatty():
        raise CliError("cowardly refusing to save to a terminal. Use the -o flag or redirect")
    answers = session.client.images.save(references)
    with _open_output(output) as target:
        for answer in answers:
            target.write(answer.data)


@image.command("tag", help="Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE")
@click.argument("source", metavar="SOURCE_IMAGE[:TAG]")
@click.argument("target", metavar="TARGET_IMAGE[:TAG]")
@click.pass_obj
def tag(session: Session, source: str, target: str) -> None:
    session.client.images.tag(source, target)


@image.command("rm", aliases=("remove",), help="Remove one or more images")
@flags.docker_bool_option("--force", "-f", help="Force removal of the image")
@flags.ignored_option("--no-prune", help="Do not delete untagged parents (always on)")
@click.argument("references", metavar="IMAGE", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: tuple[str, ...], force: bool) -> None:
    id_by_digest = shown_ids(session.client)

    def remove(reference: str) -> None:
        try:
            _print_removed(session.client.images.remove(reference, force=force), id_by_digest)
        except NotFoundError as error:
            if not force:
                raise
            click.echo(error.message, err=True)

    try_each(references, remove)


@image.command("prune", help="Remove unused images")
@flags.docker_bool_option("--all", "-a", help="Remove all unused images, not just dangling ones")
@prune_flags
@click.pass_obj
def prune(session: Session, all: bool, filter: tuple[str, ...], force: bool) -> None:
    filters = prune_filters(session, filter)
    which = "all images without at least one service using them" if all else "all dangling images"
    if not (force or confirm_prune(which)):
        return
    id_by_digest = shown_ids(session.client)
    answer = prune_images(session.client, filters, every=all)
    if answer.deleted:
        click.echo("Deleted Images:")
        _print_removed(answer, id_by_digest)
        click.echo()
    click.echo(f"Total reclaimed space: {human_size(answer.reclaimed_bytes)}")
    if answer.missing_nodes:
        nodes = ", ".join(answer.missing_nodes)
        print_warnings([f"These nodes didn't answer, so the total leaves them out: {nodes}."])


def _print_removed(
    answer: api.RemoveImageResponse | api.PruneImagesResponse, id_by_digest: Mapping[str, str]
) -> None:
    for name in answer.untagged:
        click.echo(f"Untagged: {name}")
    for digest in answer.deleted:
        click.echo(f"Deleted: {id_by_digest.get(digest, digest)}")


def _open_input(source: str | None) -> contextlib.AbstractContextManager[IO[bytes]]:
    if source is None:
        return contextlib.nullcontext(regular_file.open_stdin())
    try:
        return Path(source).open("rb")
    except OSError as error:
        raise CliError(f"open {source}: {(error.strerror or str(error)).lower()}") from None


@contextlib.contextmanager
def _open_output(output: str | None) -> Generator[IO[bytes]]:
    """Open stdout, or a temporary file that is renamed to `output` on success."""
    if output is None:
        yield sys.stdout.buffer
        return
    try:
        with open_atomic(regular_file.resolve_target(output)) as file:
            yield file
    except OSError as error:
        raise CliError(f"cannot write {output}: {error.strerror}") from None


def _list_columns(*, digests: bool) -> Columns[NamedImage]:
    def describe_age(row: NamedImage) -> str:
        return time_ago(row.image.created_at_ns) if row.image.created_at_ns > 0 else "N/A"

    return (
        Column("Repository", "REPOSITORY", lambda row: row.name.rpartition(":")[0] or _NONE),
        Column("Tag", "TAG", lambda row: row.name.rpartition(":")[2] or _NONE),
        Column("Digest", "DIGEST", lambda row: row.image.id, default=digests),
        Column("ID", "IMAGE ID", lambda row: row.image.config_digest, truncate_id),
        Column("CreatedSince", "CREATED", describe_age),
        Column("Size", "SIZE", lambda row: human_size(size_of(row.image), 3)),
        Column("CreatedAt", "CREATED AT", lambda r: in_utc(r.image.created_at_ns), default=False),
    )
