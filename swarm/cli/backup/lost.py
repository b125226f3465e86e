"""Restores all data whose nodes are lost, for `cluster restore --volumes`."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.volume import transfers
from swarm.client import Client, SwarmError
from swarm.client.operations.data.backups import await_lost, list_lost
from swarm.client.operations.data.transfer_previews import preview_transfers
from swarm.client.operations.data.transfers import check_succeeded
from swarm.model.text import join_names
from swarm.model.time.cron import format_time
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import has_ended
from swarm.model.volumes import describe_volume


def restore_lost(client: Client) -> None:
    """Return each lost dataset to its latest backup. A failure doesn't stop the other restores."""
    # An interrupted command may have left restores running. If one fails, it is tried again.
    restores = (v for v in client.transfers.list() if v.transfer.kind == api.TRANSFER_KIND_RESTORE)
    running = [view for view in restores if not has_ended(view.transfer)]
    views = [*transfers.follow_transfers(client, running, quiet=False)]
    errors: list[str] = []
    for owner in await_lost(client, _announce_wait):
        try:
            views += _restore_owner(client, owner)
        except SwarmError as error:
            errors.append(f"{owner}: {error.reason}")
    if lost := list_lost(client):
        names = ", ".join(f"{describe_volume(one.name)} of {one.hostname}" for one in lost)
        advice = (
            f"Try again with `swarmctl backup restore {lost[0].owner.name}`. If a volume has no "
            "backup, `swarmctl volume abandon VOLUME` lets its service start without it."
        )
        raise CliError("\n".join([f"This data wasn't restored: {names}.", *errors, advice]))
    if not (views or errors):
        click.echo("No volume is on a node that is down or was removed.")
    print_warnings(errors)  # Their nodes have returned meanwhile.
    # A service may depend on another one, so none is awaited before all have their data.
    transfers.show_restart(client, views, quiet=False)


def _announce_wait(data: api.Coverage, wait_s: float) -> None:
    names = join_names(list(data.awaited.hostnames))
    until = format_time(time.time_ns() + int(wait_s * NS_PER_SECOND), "UTC")
    click.echo(
        f"Waiting until {until} for {names} to return with the data of {data.owner.name}. To take "
        f"the backup now, switch {names} off for good and run `swarmctl backup restore "
        f"{data.awaited.reference}`."
    )


def _restore_owner(client: Client, owner: str) -> Sequence[api.TransferView]:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, name=owner, only_lost=True)
    preview = preview_transfers(client, request)
    transfers.confirm_preview(preview, force=True, quiet=False)
    started = client.transfers.create(preview.request).transfers
    views = transfers.follow_transfers(client, started, preview.warnings, quiet=False)
    check_succeeded(views)
    return views
