"""The flags, plans and progress that `volume backup`, `restore` and `move` share."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.output.progress import ProgressDisplay
from swarm.cli.output.tables import time_ago
from swarm.cli.service.change_flags import plan_flag, wait_limit_s
from swarm.cli.service.plan import EXIT_CHANGES
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.client import Client
from swarm.client.operations.transfers import (
    describe_activity,
    find_running,
    wait_for_restart,
    wait_for_transfer,
)
from swarm.model.messages import copy_with
from swarm.model.transfers import describe_transfer, kind_name, name_volumes
from swarm.model.units import (
    NS_PER_MS,
    NS_PER_SECOND,
    format_duration,
    human_size,
    join_names,
    truncate_id,
)

node_flag = click.option(
    "--node", type=flags.NODE, help="Take the volume on this node, if several nodes have one"
)
transfer_flags = flags.option_group(
    node_flag,
    flags.docker_bool_option("--cancel", help="Cancel this operation if it is running"),
    flags.docker_bool_option("--detach", "-d", help="Exit immediately instead of waiting"),
    flags.quiet_option("Suppress progress output"),
    plan_flag,
)


def cancel_transfers(client: Client, request: api.CreateTransferRequest, *, plan: bool) -> None:
    """Cancel the running transfers that fit the request. Raise CliError if there is none."""
    if plan:
        raise CliError("--cancel can't be used with --plan", EXIT_USAGE)
    if not request.volume:
        raise CliError("--cancel needs the name of a volume", EXIT_USAGE)
    views = find_running(client, request)
    if not views:
        noun = kind_name(api.Transfer(kind=request.kind))
        raise CliError(f"No {noun} of {request.volume} is running. See `swarmctl volume ls`.")
    for view in views:
        client.transfers.cancel(view.transfer.id)
        click.echo(f"Cancelled the {describe_transfer(view.transfer)}.")
        if view.transfer.by_drain:
            end = f"swarmctl node update --availability active {view.hostname}"
            print_warnings([f"The drain will try again. To end the drain, run `{end}`."])


def preview_transfer(client: Client, request: api.CreateTransferRequest) -> api.TransferView:
    return client.transfers.create(copy_with(request, dry_run=True))


def print_transfer_plan(lines: Iterable[str]) -> int:
    """Print a plan, and return the exit code."""
    click.echo("\n".join([*lines, "Nothing was changed."]))
    return EXIT_CHANGES


def run_transfer(
    client: Client, request: api.CreateTransferRequest, *, detach: bool, quiet: bool
) -> None:
    """Start a transfer, and wait until it has ended and the services that it stopped run again."""
    view = client.transfers.create(request)
    if detach:
        click.echo(f"Started the {describe_transfer(view.transfer)}. {_describe_controls(view)}")
        return
    display = new_display(quiet=quiet)
    try:
        view = wait_for_transfer(client, view.transfer.id, lambda now: show_transfer(display, now))
    except KeyboardInterrupt:
        click.echo(f"The {describe_transfer(view.transfer)} continues. {_describe_controls(view)}")
        raise
    click.echo(describe_result(view))
    print_warnings(filter(None, [view.transfer.warning]))
    if request.kind != api.TRANSFER_KIND_BACKUP:
        show_restart(client, view.services, quiet=quiet)


def show_transfer(display: ProgressDisplay, view: api.TransferView) -> None:
    if activity := describe_activity(view):
        line = f"{describe_transfer(view.transfer)}: {activity}"
        display.update_copy(line, view.progress.done_bytes, view.progress.total_bytes)


def show_restart(client: Client, services: Iterable[str], *, quiet: bool) -> None:
    """Wait until the services that were stopped run again."""
    with explain_interrupt("service ls"):
        names = wait_for_restart(client, services, timeout_s=wait_limit_s(None))
    for name in () if quiet else names:
        click.echo(f"verify: Service {name} converged")


def describe_result(view: api.TransferView) -> str:
    """Say what a transfer that has succeeded has done."""
    transfer, names = view.transfer, name_volumes(view.transfer.volumes, view.transfer)
    if transfer.kind == api.TRANSFER_KIND_MOVE:
        return f"Moved {names} from {view.hostname} to {view.to_hostname}."
    if transfer.kind == api.TRANSFER_KIND_RESTORE:
        return f"Restored {names} on {view.to_hostname}."
    size = f" ({human_size(transfer.backup.size_bytes, 3)})" if transfer.backup.size_bytes else ""
    pause = format_duration(-(-transfer.paused_ns // NS_PER_MS) * NS_PER_MS)
    return (
        f"Backed up {names}{size} to {view.target_name}/{transfer.repository} as "
        f"{truncate_id(transfer.backup.id)}."
    ) + (f" The pause took {pause}." if transfer.paused_ns else "")


def describe_restore(view: api.TransferView) -> str:
    """Say what a restore will bring back, and where."""
    transfer, backup = view.transfer, view.transfer.backup
    source = f"kept folder {transfer.kept_id}"
    if not transfer.kept_id:
        source = (
            f"backup {truncate_id(backup.id)} of {view.target_name}/{transfer.repository}, taken "
            f"{time_ago(backup.taken_at_ns).lower()} ({format_time(backup.taken_at_ns)})"
        )
    return (
        f"Restore {name_volumes(transfer.volumes, transfer)} on {view.to_hostname} from {source}."
    )


def describe_services(view: api.TransferView, what_happens: str) -> list[str]:
    """Return the line of a plan that names the transfer's services, if it has any."""
    return [f"These services {what_happens}: {join_names(view.services)}"] if view.services else []


def advise_switching_off(hostnames: Iterable[str]) -> str:
    return (
        f"Switch {join_names(sorted(set(hostnames)))} off first. If a machine is only cut off, its "
        "containers keep running, and the restored volumes won't get their writes."
    )


def format_time(unix_ns: int) -> str:
    return f"{datetime.fromtimestamp(unix_ns // NS_PER_SECOND).astimezone():%Y-%m-%d %H:%M:%S %Z}"


def _describe_controls(view: api.TransferView) -> str:
    noun, name = kind_name(view.transfer), name_volumes(view.transfer.volumes[:1], view.transfer)
    node = f" --node {view.hostname}" if view.hostname else ""
    return (
        f"Follow it with `swarmctl volume ls`, or cancel it with "
        f"`swarmctl volume {noun} --cancel{node} {name}`."
    )
