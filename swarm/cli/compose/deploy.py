"""Print a stack's builds and its changes."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework.errors import print_warnings
from swarm.cli.image.build import print_build
from swarm.cli.service.wait import show_stack_progress
from swarm.client import Client
from swarm.client.operations import stacks
from swarm.client.operations.convergence import wait_for_removal
from swarm.client.operations.plans import diff_specs
from swarm.client.operations.stacks import deploy_request, locate_errors
from swarm.compose.stack import Build, Stack
from swarm.model.docker.service import readable_spec_to_json

_NOUNS = {
    api.TABLE_SERVICE: "service",
    api.TABLE_NETWORK: "network",
    api.TABLE_SECRET: "secret",
    api.TABLE_CONFIG: "config",
}
_PROGRESS_VERBS = {
    api.STACK_ACTION_CREATED: "Creating",
    api.STACK_ACTION_UPDATED: "Updating",
    api.STACK_ACTION_REMOVED: "Removing",
    api.STACK_ACTION_UNCHANGED: "Unchanged",
}
_PLAN_VERBS = {
    api.STACK_ACTION_CREATED: "create",
    api.STACK_ACTION_UPDATED: "update",
    api.STACK_ACTION_REMOVED: "remove",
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


def diff(client: Client, stack: Stack, *, prune: bool) -> bool:
    """Compare the deployed stack with its Compose files and print the differences.

    Return True if they differ.
    """
    request = deploy_request(stack, prune=prune, plan=True)
    with locate_errors(stack):
        changes = client.stacks.deploy(request).changes
    differing = [change for change in changes if change.action != api.STACK_ACTION_UNCHANGED]
    for change in differing:
        click.echo(f"{_PLAN_VERBS[change.action]} {_NOUNS[change.table]} {change.name}")
        if change.HasField("before") and change.HasField("after"):
            before, after = map(readable_spec_to_json, (change.before, change.after))
            for difference in diff_specs(before, after):
                click.echo(f"  {difference}")
    if not differing:
        click.echo(f"Stack {stack.name} is up to date.")
    return bool(differing)


def print_changes(changes: Sequence[api.StackChange]) -> None:
    for change in changes:
        known = f" (id: {change.id})" if change.action == api.STACK_ACTION_UPDATED else ""
        click.echo(f"{_PROGRESS_VERBS[change.action]} {_NOUNS[change.table]} {change.name}{known}")


def build_images(client: Client, builds: Sequence[Build], *, quiet: bool = False) -> None:
    with print_build(quiet=quiet) as on_output:
        stacks.build_images(client, builds, on_output)
