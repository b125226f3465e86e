"""`swarmctl volume create --from`: fills a new volume from a volume, a folder or an archive."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from functools import partial

import click

from swarm import api
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.pruning import ask_at_terminal
from swarm.cli.volume.transfers import cancel_quietly, finish_or_cancel, show_restart
from swarm.client import Client, SwarmError
from swarm.client.operations.data.transfer_previews import list_warnings
from swarm.client.operations.data.transfers import upload_archive
from swarm.host.regular_file import open_stdin
from swarm.model.messages import copy_with
from swarm.model.text import join_names
from swarm.model.transfers import ARCHIVE_SOURCE

_CHUNK_BYTES = 256 << 10


def create_from(client: Client, source: str, name: str, node: str) -> None:
    """Copy the data, and say on stderr which services are stopped now."""
    is_archive, kind = source == ARCHIVE_SOURCE, api.TRANSFER_KIND_IMPORT
    if is_archive and sys.stdin.isatty():
        raise CliError("--from - reads a tar archive from stdin. Redirect stdin.", EXIT_USAGE)
    request = api.CreateTransferRequest(kind=kind, name=source, as_name=name, to_node=node)
    # As in Docker, scripts read only the volume's name from stdout.
    with redirect_stdout(sys.stderr):
        (view,) = client.transfers.create(copy_with(request, dry_run=True)).transfers
        if view.writers:
            ask_at_terminal(
                f"This stops {join_names(view.writers)} until your next deployment, so that the "
                "copy misses no write."
            )
        (view,) = client.transfers.create(request).transfers
        if is_archive:
            _upload_stdin(client, view)
        (view,) = finish_or_cancel(client, [view], quiet=False)
        print_warnings(list_warnings([view]))
        what = "the archive" if is_archive else source
        click.echo(f"Copied {what} to volume {name} on {view.to_hostname}. The original stays.")
        if view.writers:
            click.echo(_describe_next_steps(view.writers, name))
        elif view.services:
            show_restart(client, [view], quiet=False)


def _upload_stdin(client: Client, view: api.TransferView) -> None:
    try:
        upload_archive(client, view, iter(partial(open_stdin().read, _CHUNK_BYTES), b""))
    except (SwarmError, KeyboardInterrupt):
        cancel_quietly(client, [view])
        raise


def _describe_next_steps(writers: Sequence[str], name: str) -> str:
    service = writers[0] if len(writers) == 1 else "SERVICE"
    return (
        f"Scaled {', '.join(writers)} to 0, because the copy would miss further writes.\n"
        f"To start {service} on the original again, deploy its stack or run:\n"
        f"  swarmctl service scale {service}=1\n"
        f"To give it the copy instead, mount {name} in your Compose file, or run:\n"
        f"  swarmctl service update --mount-add source={name},target=PATH --replicas 1 {service}"
    )
