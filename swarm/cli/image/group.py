"""`swarmctl image`: manages the images that the cluster distributes without a registry."""

from __future__ import annotations

import contextlib
import os
import stat
import sys
import time
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from math import inf
from pathlib import Path
from typing import IO

import click

from swarm import api
from swarm.cli import regular_file
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, lazy_verb
from swarm.cli.framework.errors import CliError, try_each
from swarm.cli.framework.pruning import confirm_prune, prune_filter, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command
from swarm.cli.output.moment import time_ago
from swarm.cli.output.names import has_label
from swarm.cli.output.tables import Column, print_list
from swarm.client import Client, NotFoundError
from swarm.client.registry_logins import registry_auth
from swarm.model.docker.image import image_to_json, size_of
from swarm.model.docker.json_values import Json
from swarm.model.units import human_size, truncate_id

CHUNK_BYTES = 1 << 20
FILTERS = ("before", "dangling", "label", "reference", "since")
_NONE = "<none>"
_COLUMNS = (
    Column("Repository", "REPOSITORY"),
    Column("Tag", "TAG"),
    Column("Digest", "DIGEST", default=False),
    Column("ID", "IMAGE ID", truncate=truncate_id),
    Column("CreatedSince", "CREATED"),
    Column("Size", "SIZE"),
    Column("CreatedAt", "CREATED AT", default=False),
)


image = DockerGroup(
    "image",
    help="Manage images",
    lazy=(lazy_verb("build", "image.build:build", "Build an image from a Dockerfile"),),
    unsupported=("history", "import"),
)


@image.command("ls", usage="[OPTIONS] [REPOSITORY[:TAG]]", aliases=("list",), help="List images")
@flags.ignored_option("--all", "-a", help="Show all images (default hides intermediate images)")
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
    filters = flags.parse_filters(filter, FILTERS)
    filters["dangling"] = flags.filter_choices(filters, "dangling", ("0", "1", "false", "true"))
    images = session.client.images.list()
    rows = [
        _to_row(row, name)
        for row, name in filter_images(images, filters)
        if repository is None or _matches_name(name, repository)
    ]
    columns = [
        Column(c.field, c.header, c.truncate, c.default or (digests and c.field == "Digest"))
        for c in _COLUMNS
    ]
    print_list(rows, columns, format=format, quiet=quiet, no_trunc=no_trunc)


def image_json(client: Client, reference: str) -> Json:
    found = client.images.get(reference)
    return image_to_json(found.image, found.config)


image.add_command(inspect_command("image", image_json))


@image.command("load", help="Load an image from a tar archive or STDIN")
@click.option(
    "--input",
    "-i",
    "source",
    type=flags.STRING,
    help="Read from tar archive file, instead of STDIN",
)
@flags.ignored_option("--quiet", "-q", help="Suppress the load output")
@click.pass_obj
def load(session: Session, source: str | None) -> None:
    if source is None and sys.stdin.isatty():
        raise CliError("requested load from stdin, but stdin is empty. Choose a file with --input.")
    with _open_input(source) as file:
        for line in load_lines(session.client, file):
            click.echo(line)


def load_lines(client: Client, archive: IO[bytes]) -> Iterator[str]:
    """Load an archive's images into the cluster, and yield the "Loaded image" lines to print."""
    for loaded in client.images.load(_load_requests(archive)).images:
        yield from (f"Loaded image: {name}" for name in loaded.names)
        if not loaded.names:
            yield f"Loaded image ID: {loaded.id}"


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
@flags.ignored_option("--no-prune", help="Do not delete untagged parents")
@click.argument("references", metavar="IMAGE", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: tuple[str, ...], force: bool) -> None:
    def remove(reference: str) -> None:
        try:
            _print_removed(session.client.images.remove(reference, force=force))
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
    prune_filter(filter)  # Report an invalid filter before asking the user.
    which = "all images without at least one service using them" if all else "all dangling images"
    if not (force or confirm_prune(which)):
        return
    answer = prune_images(session.client, filter, every=all)
    if answer.deleted:
        click.echo("Deleted Images:")
        _print_removed(answer)
        click.echo()
    click.echo(f"Total reclaimed space: {human_size(answer.reclaimed_bytes)}")


def prune_images(client: Client, filters: Sequence[str], *, every: bool) -> api.PruneImagesResponse:
    """Remove the unused images that match the KEY=VALUE filters.

    Tagged images are removed only if `every` is True.
    """
    request = api.PruneImagesRequest(all=every)
    if filters:
        should_prune = prune_filter(filters)
        request.image_ids.extend(
            row.id for row in client.images.list() if should_prune(row.created_at_ns, row.labels)
        )
        if not request.image_ids:
            return api.PruneImagesResponse()  # An empty list would mean "all images".
    return client.images.prune(request)


def _load_requests(file: IO[bytes]) -> Iterator[api.LoadImageRequest]:
    yield api.LoadImageRequest(size_bytes=_size_of(file))
    for data in read_chunks(file):
        yield api.LoadImageRequest(data=data)


def _size_of(file: IO[bytes]) -> int:
    """Return the file's size in bytes, or 0 if it is unknown, as for a pipe."""
    try:
        status = os.fstat(file.fileno())
    except OSError:
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def read_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the file's content in chunks that fit in a gRPC message."""
    while data := file.read(CHUNK_BYTES):
        yield data


def _print_removed(answer: api.RemoveImageResponse | api.PruneImagesResponse) -> None:
    for name in answer.untagged:
        click.echo(f"Untagged: {name}")
    for digest in answer.deleted:
        click.echo(f"Deleted: {digest}")


def _open_input(source: str | None) -> contextlib.AbstractContextManager[IO[bytes]]:
    if source is None:
        return contextlib.nullcontext(sys.stdin.buffer)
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
        with regular_file.open_atomic(regular_file.resolve_target(output)) as file:
            yield file
    except OSError as error:
        raise CliError(f"cannot write {output}: {error.strerror}") from None


def _to_row(row: api.Image, name: str) -> dict[str, object]:
    repository, _, tag_ = name.rpartition(":")
    created = time.gmtime(row.created_at_ns / 1e9)
    return {
        "Repository": repository or _NONE,
        "Tag": tag_ or _NONE,
        "Digest": row.id,
        "ID": row.config_digest,
        "CreatedSince": time_ago(row.created_at_ns) if row.created_at_ns > 0 else "N/A",
        "CreatedAt": time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", created),
        "Size": human_size(size_of(row), 3),
    }


def filter_images(
    images: Sequence[api.Image], filters: Mapping[str, Sequence[str]]
) -> Iterator[tuple[api.Image, str]]:
    """Yield the (image, name) pairs that match the filters, newest first.

    An untagged image has an empty name.
    """
    after_ns, before_ns = _time_bounds(images, filters)
    for row in sorted(images, key=lambda row: -row.created_at_ns):
        if after_ns < row.created_at_ns < before_ns:
            for name in row.names or [""]:
                if _matches_filters(row, name, filters):
                    yield row, name


def _time_bounds(
    images: Iterable[api.Image], filters: Mapping[str, Sequence[str]]
) -> tuple[float, float]:
    """Return the range of creation times that the `since` and `before` filters allow."""
    since = [_created_ns(images, text) for text in filters.get("since", ())]
    before = [_created_ns(images, text) for text in filters.get("before", ())]
    return max(since, default=-inf), min(before, default=inf)


def _created_ns(images: Iterable[api.Image], reference: str) -> int:
    """Return the creation time of the image with this name or ID prefix."""
    start = reference.removeprefix("sha256:")
    for row in images:
        is_named = reference in row.names or f"{reference}:latest" in row.names
        if is_named or (start and row.config_digest.removeprefix("sha256:").startswith(start)):
            return row.created_at_ns
    raise CliError(f"Error: no such image: {reference}")


def _matches_name(name: str, pattern: str) -> bool:
    """Return True if the image name, with or without its tag, matches `pattern`.

    The pattern is also compared literally, because a registry like [::1]:5000 looks like a glob.
    """
    names = (name, name.rpartition(":")[0])
    return pattern in names or any(_matches_pattern(text, pattern) for text in names)


def _matches_pattern(name: str, pattern: str) -> bool:
    """Match a glob like Go's path.Match, in which "*" doesn't match a slash."""
    parts, patterns = name.split("/"), pattern.split("/")
    return len(parts) == len(patterns) and all(map(fnmatchcase, parts, patterns))


def _matches_filters(row: api.Image, name: str, filters: Mapping[str, Sequence[str]]) -> bool:
    for value in filters.get("dangling", ()):
        if (value in ("true", "1")) == bool(name):
            return False
    patterns: Iterable[str] = filters.get("reference", ())
    if patterns and not any(_matches_name(name, pattern) for pattern in patterns):
        return False
    return all(has_label(row.labels, text) for text in filters.get("label", ()))
