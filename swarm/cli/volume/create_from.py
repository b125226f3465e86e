"""`swarmctl volume create --from`: fills a new volume with a copy of a volume or folder."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout, suppress

import click

from swarm import api
from swarm.cli.framework.pruning import ask_at_terminal
from swarm.cli.service.wait import new_display
from swarm.cli.volume.transfers import preview_transfer, show_transfer
from swarm.client import Client, SwarmError
from swarm.client.operations.transfers import wait_for_transfer
from swarm.model.units import join_names


def create_from(client: Client, source: str, name: str) -> None:
    """Copy the data, and say on stderr which services are stopped now."""
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_COPY, volume=source, as_name=name)
    # As in Docker, scripts read only the volume's name from stdout.
    with redirect_stdout(sys.stderr):
        if writers := preview_transfer(client, request).services:
            ask_at_terminal(
                f"This stops {join_names(writers)} until your next deployment, so that the copy "
                "misses no write."
            )
        view = _wait_or_cancel(client, client.transfers.create(request).transfer.id)
        click.echo(f"Copied {source} to volume {name} on {view.hostname}. The original stays.")
        if view.services:
            click.echo(_describe_next_steps(view, name))


def _wait_or_cancel(client: Client, transfer_id: str) -> api.TransferView:
    display = new_display(quiet=False)
    try:
        return wait_for_transfer(client, transfer_id, lambda now: show_transfer(display, now))
    except KeyboardInterrupt:
        # If it is too late to cancel, the user must still learn which services are stopped.
        with suppress(SwarmError):
            client.transfers.cancel(transfer_id)
        return wait_for_transfer(client, transfer_id)


def _describe_next_steps(view: api.TransferView, name: str) -> str:
    service = view.services[0] if len(view.services) == 1 else "SERVICE"
    return (
        f"Scaled {', '.join(view.services)} to 0, because the copy would miss further writes.\n"
        f"To use the copy, mount {name} in your Compose file and deploy it. Without a file, run:\n"
        f"  swarmctl service update --mount-add source={name},target=PATH --replicas 1 {service}\n"
        "To keep using the original, run:\n"
        f"  swarmctl service scale {service}=1"
    )
