"""Restores all volumes whose nodes are lost, for `volume restore --lost` and `cluster restore`."""

from __future__ import annotations

import time

import click

from swarm import api
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.pruning import require_consent
from swarm.cli.service.plan import EXIT_NOTHING_TO_DO
from swarm.cli.service.wait import new_display
from swarm.cli.volume import transfers
from swarm.client import Client, SwarmError
from swarm.client.operations.transfers import wait_for_transfer
from swarm.client.operations.volumes import shown_name
from swarm.model.units import join_names

# A new leader needs some seconds to mark the nodes that don't answer as down.
_SETTLE_S = 60.0
_POLL_S = 0.5


def restore_lost(client: Client, *, force: bool, plan: bool, quiet: bool) -> int | None:
    """Restore each lost volume from its latest backup. One that fails doesn't stop the others."""
    lost = _list_lost(client)
    if not lost:
        click.echo("No volume is on a node that is down or was removed.")
        return EXIT_NOTHING_TO_DO if plan else None
    places = [f"{shown_name(one)} of {one.hostname}" for one in lost]
    summary = f"Restore these volumes on other nodes: {join_names(places, len(places))}."
    advice = transfers.advise_switching_off(one.hostname for one in lost)
    if plan:
        return transfers.print_transfer_plan([summary, advice])
    if force:
        click.echo(advice)
    else:
        loss = "Their services lose what is newer than the backups."
        require_consent(f"{summary} {loss}\n{advice}", "--force")
    errors: list[str] = []
    services: list[str] = []
    restored: set[tuple[str, str]] = set()
    for volume in lost:
        if (volume.name, volume.node_id) not in restored:
            try:
                view = _restore_group(client, volume, quiet=quiet)
            except SwarmError as error:
                errors.append(f"{shown_name(volume)} of {volume.hostname}: {error.reason}")
            else:
                restored |= {(name, volume.node_id) for name in view.transfer.volumes}
                services += view.services
                click.echo(transfers.describe_result(view))
    if errors:
        again = (
            "Restore each with `swarmctl volume restore VOLUME`, or all with --lost. If a volume "
            "has no backup, `swarmctl volume abandon VOLUME` lets its service start without it."
        )
        raise CliError("\n".join(["Some volumes weren't restored.", *errors, again]))
    # A service may depend on another one, so none is awaited before all have their data.
    return transfers.show_restart(client, services, quiet=quiet)


def _list_lost(client: Client) -> list[api.Volume]:
    deadline = time.monotonic() + _SETTLE_S
    while True:
        nodes = (view.node for view in client.nodes.list())
        down = [n.description.hostname for n in nodes if n.status.state == api.NODE_STATE_DOWN]
        listed = client.volumes.list()
        if len(listed.missing_nodes) <= len(down):
            return sorted((one for one in listed.volumes if one.is_lost), key=lambda one: one.name)
        if time.monotonic() > deadline:
            raise CliError(
                "Some nodes neither answer nor are down, so their volumes may not be lost. See "
                "`swarmctl node ls`."
            )
        time.sleep(_POLL_S)


def _restore_group(client: Client, volume: api.Volume, *, quiet: bool) -> api.TransferView:
    request = api.CreateTransferRequest(
        kind=api.TRANSFER_KIND_RESTORE, volume=volume.name, node=volume.node_id
    )
    view, display = client.transfers.create(request), new_display(quiet=quiet)
    click.echo(transfers.describe_restore(view))
    print_warnings(filter(None, [view.transfer.warning]))
    return wait_for_transfer(
        client, view.transfer.id, lambda now: transfers.show_transfer(display, now)
    )
