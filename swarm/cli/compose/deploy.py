"""Print a stack's changes."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework.errors import print_warnings
from swarm.cli.service.wait import show_stack_progress
from swarm.client import Client
from swarm.client.operations import stacks
from swarm.client.operations.convergence import wait_for_removal
from swarm.client.operations.plans import NOUN_BY_TABLE, is_sent_file

_PROGRESS_VERBS = {
    api.STACK_ACTION_CREATED: "Creating",
    api.STACK_ACTION_UPDATED: "Updating",
    api.STACK_ACTION_REMOVED: "Removing",
    api.STACK_ACTION_UNCHANGED: "Unchanged",
}


def print_deployment(answer: api.DeployStackResponse, *, quiet: bool) -> None:
    print_warnings(answer.warnings)
    if not quiet:
        print_changes(answer.changes)


def await_deployment(
    client: Client,
    stack: str,
    specs: Sequence[api.ServiceSpec],
    changes: Sequence[api.StackChange],
    *,
    quiet: bool,
    timeout_ns: int | None,
) -> None:
    """Wait until the services in `specs` have converged, and removed services have stopped."""
    names = [spec.annotations.name for spec in specs]
    # An unchanged service may still show the rollback that ended an earlier deployment.
    unchanged = set(names) - set(stacks.service_names(changes, api.STACK_ACTION_UPDATED))
    show_stack_progress(
        client, stack, names, rollback_requested=unchanged, quiet=quiet, timeout_ns=timeout_ns
    )
    removed = [change for change in changes if change.action == api.STACK_ACTION_REMOVED]
    wait_for_removal(client, [one.id for one in removed if one.table == api.TABLE_SERVICE])


def print_changes(changes: Sequence[api.StackChange]) -> None:
    for change in (one for one in changes if not is_sent_file(one)):
        known = f" (id: {change.id})" if change.action == api.STACK_ACTION_UPDATED else ""
        click.echo(
            f"{_PROGRESS_VERBS[change.action]} {NOUN_BY_TABLE[change.table]} {change.name}{known}"
        )
