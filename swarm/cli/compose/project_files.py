"""`--import`, and what a deployment prints about a project's relative paths."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm.cli.compose.files import print_notes
from swarm.cli.framework.flags import list_option, metavar
from swarm.client import Client
from swarm.client.operations.project_files import describe_files, resolve_files
from swarm.compose.persistent_paths import Import
from swarm.compose.project_files import ProjectFiles
from swarm.compose.stack import Stack

import_flag = list_option(
    "--import",
    "imports",
    type=metavar("path"),
    help="Copy a mounted path into a new volume, which containers can write to",
)


def prepare_files(
    client: Client,
    stack: Stack,
    imports: Sequence[str],
    *,
    quiet: bool,
    prefers_binds: bool = False,
) -> ProjectFiles:
    """Call `resolve_files`, and print what becomes of the paths.

    With `prefers_binds`, a client on a node keeps bind mounts, so that edits take effect live.
    """
    keeps_binds = prefers_binds and all(endpoint.is_unix for endpoint in client.endpoints)
    files = resolve_files(client, stack, imports, keeps_binds=keeps_binds)
    print_notes(files.notes)
    if not quiet:
        for line in describe_files(stack, files):
            click.echo(line)
    return files


def print_import(stack: Stack, one: Import, *, quiet: bool) -> None:
    if one.has_files and not quiet:
        click.echo(f"Importing {stack.short_path(one.path)}")
