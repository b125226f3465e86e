"""`swarmctl stack rollback --with-data`: returns a stack's code and data together."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.pruning import require_consent
from swarm.cli.output.verdict import finish_stacks
from swarm.cli.service.change_flags import wait_limit_s
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.cli.volume.transfers import print_transfer_plan, show_transfer
from swarm.client import Client, SwarmError
from swarm.client.operations.stacks.data_rollbacks import (
    describe_undo,
    plan_data_rollback,
    wait_for_data_rollback,
)


def show_data_rollback(client: Client, request: api.RollbackStackRequest) -> int:
    """Print the rollback's plan, and return the exit code."""
    plan = plan_data_rollback(client, request)
    for note in plan.notes:
        click.echo(note, err=True)
    return print_transfer_plan(plan.lines, plan.warnings)


def roll_back_with_data(
    client: Client,
    request: api.RollbackStackRequest,
    timeout_ns: int | None,
    *,
    force: bool,
    detach: bool,
    quiet: bool,
) -> None:
    """Ask, make the rollback, and wait until the stack works. Raise SwarmError if it doesn't."""
    plan, stack = plan_data_rollback(client, request), request.name
    if not plan.lines:
        for note in plan.notes:
            click.echo(note, err=True)
        if not detach:
            finish_stacks(client, {stack: ""}, wait_limit_s(timeout_ns), quiet=quiet)
        return
    if force:
        for line in () if quiet else plan.lines:
            click.echo(line)
        for note in plan.notes:
            click.echo(note, err=True)
        print_warnings(plan.warnings)
    else:
        require_consent("\n".join([*plan.lines, *plan.notes, *plan.warnings]), "--force")
    display = DeploymentDisplay(client, stack, quiet=quiet)
    answer = display.roll_back(plan.request, shown=[*plan.notes, *plan.warnings])
    if detach:
        hint = f"Check it with `swarmctl explain stack {stack}`."
        display.on_step(f"{stack}: the rollback continues in the background. {hint}")
    else:
        _wait(client, display, answer, timeout_ns, quiet=quiet)
    click.echo(describe_undo(answer))


def _wait(
    client: Client,
    display: DeploymentDisplay,
    answer: api.RollbackStackResponse,
    timeout_ns: int | None,
    *,
    quiet: bool,
) -> None:
    progress = new_display(quiet=quiet)
    with explain_interrupt(f"stack history {answer.release.stack}"):
        wait_for_data_rollback(client, answer, lambda running: show_transfer(progress, running[0]))
    try:
        display.wait(answer.services, answer.changes, timeout_ns)
    except SwarmError as error:
        done = f"The code and the data have returned to release {answer.rollback_to}."
        message = "\n".join([done, error.message, describe_undo(answer)])
        raise CliError(message, error.exit_code) from None
