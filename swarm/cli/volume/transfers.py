"""The flags, plans and progress that backups, restores and moves share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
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
from swarm.client.operations.backups import check_whole
from swarm.client.operations.transfer_previews import describe_left_out, list_warnings
from swarm.client.operations.transfers import (
    check_succeeded,
    describe_activity,
    find_running,
    wait_for_parts,
    wait_for_restart,
)
from swarm.model.messages import copy_with
from swarm.model.transfers import describe_transfer, kind_name, name_volumes
from swarm.model.units import (
    NS_PER_MS,
    NS_PER_SECOND,
    format_duration,
    human_size,
    truncate_id,
)

node_flag = click.option(
    "--node", type=flags.NODE, help="Take the volume on this node, if several nodes have one"
)
control_flags = flags.option_group(
    flags.docker_bool_option("--cancel", help="Cancel this operation if it is running"),
    flags.docker_bool_option("--detach", "-d", help="Exit immediately instead of waiting"),
    flags.quiet_option("Suppress progress output"),
    plan_flag,
)
transfer_flags = flags.option_group(node_flag, control_flags)


def cancel_transfers(client: Client, request: api.CreateTransferRequest, *, plan: bool) -> None:
    """Cancel the running transfers that fit the request. Raise CliError if there is none."""
    if plan:
        raise CliError("--cancel can't be used with --plan", EXIT_USAGE)
    if not (request.volume or request.stack):
        raise CliError("--cancel needs the name of a volume", EXIT_USAGE)
    views = find_running(client, request)
    if not views:
        noun = kind_name(api.Transfer(kind=request.kind))
        what = request.volume or f"stack {request.as_name or request.stack}"
        raise CliError(f"No {noun} of {what} is running. See `swarmctl volume ls`.")
    # Cancelling one part cancels its whole set.
    for view in {one.transfer.set_id or one.transfer.id: one for one in views}.values():
        client.transfers.cancel(view.transfer.id)
        click.echo(f"Cancelled the {_describe_whole(view.transfer)}.")
        if view.transfer.by_drain:
            end = f"swarmctl node update --availability active {view.hostname}"
            print_warnings([f"The drain will try again. To end the drain, run `{end}`."])


def preview_transfer(client: Client, request: api.CreateTransferRequest) -> api.TransferView:
    return client.transfers.create(copy_with(request, dry_run=True))


def preview_parts(client: Client, request: api.CreateTransferRequest) -> Sequence[api.TransferView]:
    return client.transfers.create_set(copy_with(request, dry_run=True))


def print_transfer_plan(lines: Iterable[str]) -> int:
    """Print a plan, and return the exit code."""
    click.echo("\n".join([*lines, "Nothing was changed."]))
    return EXIT_CHANGES


def run_transfer(
    client: Client,
    request: api.CreateTransferRequest,
    *,
    detach: bool,
    quiet: bool,
    then: Sequence[str] = (),
) -> None:
    """Start a transfer, and wait until it has ended and the services that it stopped run again.

    The lines in `then` follow the result, even if a service doesn't start afterwards.
    """
    parts = client.transfers.create_set(request)
    if detach:
        what = _describe_whole(parts[0].transfer)
        click.echo(f"Started the {what}. {_describe_controls(parts[0])}")
        return
    parts = follow_parts(client, parts, quiet=quiet)
    if request.kind == api.TRANSFER_KIND_BACKUP:
        print_backup(parts)
        return
    check_succeeded(*parts)
    click.echo("\n".join([*map(describe_result, parts), *then]))
    if request.kind != api.TRANSFER_KIND_RESTORE:  # Its preview has shown the warnings.
        print_warnings(list_warnings(parts))
    show_restart(client, (name for view in parts for name in view.services), quiet=quiet)


def follow_parts(
    client: Client, parts: Sequence[api.TransferView], *, quiet: bool
) -> Sequence[api.TransferView]:
    """Show the progress of a transfer or a set, and return its parts once all have ended."""
    display, ids = new_display(quiet=quiet), [view.transfer.id for view in parts]
    try:
        return wait_for_parts(client, ids, lambda running: show_transfer(display, *running))
    except KeyboardInterrupt:
        what = _describe_whole(parts[0].transfer)
        click.echo(f"The {what} continues. {_describe_controls(parts[0])}")
        raise


def print_backup(parts: Sequence[api.TransferView]) -> None:
    """Say what a backup has saved and left out. Raise SwarmError if it isn't whole."""
    made, first = [view for view in parts if not view.transfer.error], parts[0].transfer
    for view in made:
        click.echo(describe_result(view))
    print_warnings([*list_warnings(made), *describe_left_out(parts if made else ())])
    if not first.set_id:
        check_succeeded(*parts)
        return
    check_whole(parts)
    size = _describe_size(sum(view.transfer.backup.size_bytes for view in parts))
    pause = _describe_pause("longest pause", max(view.transfer.paused_ns for view in parts))
    click.echo(f"Backed up stack {first.stack}{size} as {truncate_id(first.set_id)}.{pause}")


def show_transfer(display: ProgressDisplay, *parts: api.TransferView) -> None:
    if activities := sorted({describe_activity(view) for view in parts} - {""}):
        display.update_copy(
            f"{_describe_whole(parts[0].transfer)}: {', '.join(activities)}",
            sum(view.progress.done_bytes for view in parts),
            sum(view.progress.total_bytes for view in parts),
        )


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
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        names = "the cluster's state and images"
    size = _describe_size(transfer.backup.size_bytes)
    text = f"Backed up {names}{size} to {view.target_name}/{transfer.repository}"
    if transfer.set_id:  # Users need only the id and the pause of the whole set.
        return f"{text}."
    pause = _describe_pause("pause", transfer.paused_ns)
    return f"{text} as {truncate_id(transfer.backup.id)}.{pause}"


def _describe_size(size_bytes: int) -> str:
    return f" ({human_size(size_bytes, 3)})" if size_bytes else ""


def _describe_pause(noun: str, paused_ns: int) -> str:
    rounded_ns = -(-paused_ns // NS_PER_MS) * NS_PER_MS
    return f" The {noun} took {format_duration(rounded_ns)}." if paused_ns else ""


def describe_restore(parts: Sequence[api.TransferView]) -> str:
    """Say what a restore will bring back, and where."""
    first = parts[0].transfer
    places = [f"{name_volumes(v.transfer.volumes, v.transfer)} on {v.to_hostname}" for v in parts]
    taken_at_ns = min(view.transfer.backup.taken_at_ns for view in parts)
    taken = f"taken {time_ago(taken_at_ns).lower()} ({format_time(taken_at_ns)})"
    if first.set_id:
        source = f"backup {truncate_id(first.backup.part.set_id)}, {taken}"
        source = "the data that its latest restore has replaced" if first.kept_id else source
        return "\n  ".join([f"Restore stack {first.stack} from {source}:", *places])
    origin = f"{parts[0].target_name}/{first.repository}"
    source = f"backup {truncate_id(first.backup.id)} of {origin}, {taken}"
    return (
        f"Restore {places[0]} from {f'kept folder {first.kept_id}' if first.kept_id else source}."
    )


def format_time(unix_ns: int) -> str:
    return f"{datetime.fromtimestamp(unix_ns // NS_PER_SECOND).astimezone():%Y-%m-%d %H:%M:%S %Z}"


def _describe_whole(transfer: api.Transfer) -> str:
    """Describe the transfer, or the set of which it is a part."""
    if transfer.stack:
        return f"{kind_name(transfer)} of stack {transfer.stack}"
    return describe_transfer(transfer)


def _describe_controls(view: api.TransferView) -> str:
    transfer, verb = view.transfer, kind_name(view.transfer)
    node = f" --node {view.hostname}" if view.hostname else ""
    cancel = f"volume {verb} --cancel{node} {name_volumes(transfer.volumes[:1], transfer)}"
    if transfer.stack:
        cancel = f"stack {verb} --cancel {transfer.stack}"
    return f"Follow it with `swarmctl volume ls`, or cancel it with `swarmctl {cancel}`."
