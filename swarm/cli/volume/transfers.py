"""The flags, questions and progress that all commands with transfers share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.pruning import require_consent
from swarm.cli.output.progress import ProgressDisplay
from swarm.cli.output.verdict import add_verdicts, finish_stacks
from swarm.cli.service.change_flags import plan_flag, wait_limit_s
from swarm.cli.service.plan import EXIT_CHANGES, EXIT_NOTHING_TO_DO
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.client import Client, SwarmError
from swarm.client.operations.data.transfer_previews import (
    Preview,
    describe_data,
    list_warnings,
)
from swarm.client.operations.data.transfer_results import describe_result, name_undo
from swarm.client.operations.data.transfers import (
    check_succeeded,
    describe_activity,
    find_stacks,
    list_stopping,
    wait_for_restart,
    wait_for_transfers,
)
from swarm.model.transfers import describe_transfer, is_move

node_flag = click.option(
    "--node", type=flags.NODE, default="", help="Take only the data on this node"
)
force_flag = flags.docker_bool_option(
    "--force", "-f", help="Don't ask before present data is replaced"
)
transfer_flags = flags.option_group(
    node_flag,
    flags.docker_bool_option("--detach", "-d", help="Exit immediately instead of waiting"),
    flags.quiet_option("Suppress progress output"),
    plan_flag,
)


def print_transfer_plan(lines: Sequence[str], warnings: Iterable[str] = ()) -> int:
    """Print a plan, and return the exit code."""
    click.echo("\n".join([*lines, "Nothing was changed."]))
    print_warnings(warnings)
    return EXIT_CHANGES if lines else EXIT_NOTHING_TO_DO


def confirm_preview(preview: Preview, *, force: bool, quiet: bool) -> None:
    """Show a preview. If it replaces data, raise CliError unless the user agrees."""
    if not force and any(view.transfer.generation_id for view in preview.views):
        require_consent("\n".join([*preview.lines, *preview.warnings]), "--force")
        return
    for line in () if quiet else preview.lines:
        click.echo(line)
    print_warnings(preview.warnings)


def run_transfers(
    client: Client,
    request: api.CreateTransferRequest,
    *,
    detach: bool,
    quiet: bool,
    shown_warnings: Sequence[str] = (),
) -> None:
    """Start transfers, and wait until they have ended and their stacks work again."""
    answer = client.transfers.create(request)
    print_warnings(text for text in answer.warnings if text not in shown_warnings)
    if detach:
        for view in answer.transfers:
            click.echo(f"Started the {describe_transfer(view.transfer)}. {_advise(view)}")
        return
    views = follow_transfers(client, answer.transfers, shown_warnings, quiet=quiet)
    check_succeeded(views)
    show_restart(client, views, quiet=quiet)


def follow_transfers(
    client: Client,
    views: Sequence[api.TransferView],
    shown_warnings: Sequence[str] = (),
    *,
    quiet: bool,
) -> Sequence[api.TransferView]:
    """Show the progress, and then each success. Return the transfers, even if they have failed."""
    try:
        views = _await_ends(client, views, quiet=quiet)
    except KeyboardInterrupt:
        click.echo(f"The {describe_transfer(views[0].transfer)} continues. {_advise(views[0])}")
        raise
    print_results(views, shown_warnings)
    return views


def print_results(views: Sequence[api.TransferView], shown_warnings: Sequence[str]) -> None:
    """Print what each successful transfer has done, and the warnings that are new."""
    for view in views:
        if not view.transfer.error:
            click.echo(describe_result(view))
    print_warnings(text for text in list_warnings(views) if text not in shown_warnings)


def finish_or_cancel(
    client: Client, views: Sequence[api.TransferView], *, quiet: bool
) -> Sequence[api.TransferView]:
    """Wait for transfers that Ctrl-C cancels. Raise SwarmError unless they all succeed."""
    try:
        views = _await_ends(client, views, quiet=quiet)
    except KeyboardInterrupt:
        # If it is too late to cancel, the command must still do its remaining work.
        cancel_quietly(client, views)
        views = _await_ends(client, views, quiet=True)
    check_succeeded(views)
    return views


def cancel_quietly(client: Client, views: Iterable[api.TransferView]) -> None:
    for view in views:
        with suppress(SwarmError):
            client.transfers.cancel(view.transfer.id)


def _await_ends(
    client: Client, views: Sequence[api.TransferView], *, quiet: bool
) -> Sequence[api.TransferView]:
    display = new_display(quiet=quiet)
    return wait_for_transfers(client, views, lambda running: show_transfer(display, running[0]))


def show_transfer(display: ProgressDisplay, view: api.TransferView) -> None:
    if activity := describe_activity(view):
        text = f"{describe_transfer(view.transfer)}: {activity}"
        display.update_copy(text, view.progress.done_bytes, view.progress.total_bytes)


def show_restart(client: Client, views: Sequence[api.TransferView], *, quiet: bool) -> None:
    """Wait until the services that the transfers have stopped run again, and their stacks work."""
    stopping, timeout_s = list_stopping(views), wait_limit_s(None)
    views_by_stack: dict[str, list[api.TransferView]] = {}
    for view in stopping:
        for stack in find_stacks(client, view):
            views_by_stack.setdefault(stack, []).append(view)
    done_by_stack = {stack: _describe_done(own) for stack, own in views_by_stack.items()}
    with explain_interrupt("service ls"):
        try:
            names = wait_for_restart(client, views, timeout_s=timeout_s)
        except SwarmError as error:
            done = CliError(f"{_describe_done(stopping)}\n{error.message}", error.exit_code)
            raise add_verdicts(client, done, dict.fromkeys(done_by_stack, "")) from None
        for name in () if quiet else names:
            click.echo(f"Service {name} runs again.")
        finish_stacks(client, done_by_stack, timeout_s, quiet=quiet)


def _describe_done(views: Sequence[api.TransferView]) -> str:
    """Say what the transfers have changed and how to undo that, for an error that follows."""
    lines: list[str] = []
    for view in views:
        verb = "moved" if is_move(view.transfer) else "replaced"
        verb = "copied" if view.transfer.kind == api.TRANSFER_KIND_IMPORT else verb
        lines.append(f"The data in {describe_data(view.transfer)} was {verb}.")
        if undo := name_undo(view):
            lines[-1] += f" To undo that, run `{undo}`."
    return "\n".join(lines)


def _advise(view: api.TransferView) -> str:
    cancel = f"swarmctl volume cancel {view.transfer.owner.name}"
    return f"Follow it with `swarmctl volume ls`, or cancel it with `{cancel}`."
