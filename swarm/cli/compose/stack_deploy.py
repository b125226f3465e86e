"""The `swarmctl stack` commands that read Compose files or change a stack."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import click

from swarm import api
from swarm.cli.compose.deploy import (
    DeploymentDisplay,
    path_flags,
    read_options,
    registry_auth_option,
)
from swarm.cli.compose.files import (
    file_flags,
    read_given_project,
)
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.framework.flags import STRING, docker_bool_option, metavar
from swarm.cli.framework.session import Session
from swarm.cli.service.change_flags import (
    plan_flags,
    show_values_flag,
    shows_values,
    wait_timeout_flag,
    warn_of_unused_timeout,
)
from swarm.cli.service.plan import EXIT_CHANGES, EXIT_NOTHING_TO_DO, change_lines, print_plan
from swarm.client import NotFoundError, SwarmError
from swarm.client.operations.plans import NOUN_BY_TABLE, find_changes, is_sent_file
from swarm.client.operations.stacks.deployments import DeployOptions, plan_stack
from swarm.client.operations.stacks.previews import remove_preview_data
from swarm.client.operations.stacks.stacks import list_awaited_domains, read_stack
from swarm.client.operations.waiting.convergence import wait_for_removal

_UPGRADE_HINT = "use `stack deploy --resolve-image always`"
_data_from_option = click.option(
    "--data-from",
    type=metavar("stack"),
    help="Make the stack an isolated preview, with a clone of this stack's data",
)


@docker_command("deploy", aliases=("up",), help="Deploy a new stack or update an existing stack")
@file_flags("--compose-file", "-c")
@_data_from_option
@docker_bool_option(
    "--detach", "-d", help="Exit immediately instead of waiting for the stack services to converge"
)
@path_flags
@docker_bool_option("--no-cache", help="Build the images again, without the cache")
@docker_bool_option("--prune", help="Prune services that are no longer referenced")
@plan_flags
@docker_bool_option("--pull", help="Build the images again, with the newest base images")
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@click.option(
    "--resolve-image",
    type=STRING,
    help='Query the registry to resolve image digest and supported platforms ("always", '
    '"changed", "never")',
)
@wait_timeout_flag
@registry_auth_option
@click.argument("name", metavar="STACK")
@click.pass_obj
def deploy(session: Session, name: str, resolve_image: str | None, **flags: Any) -> int:
    if resolve_image not in (None, "always", "changed", "never"):
        raise CliError(f"Invalid option {resolve_image} for flag --resolve-image")
    stack = read_stack(read_given_project(session, flags, name), name)
    pull, no_cache = flags["pull"], flags["no_cache"]
    builds = [
        replace(b, pull=b.pull or pull, no_cache=b.no_cache or no_cache) for b in stack.builds
    ]
    stack = replace(stack, builds=builds)
    build, resolve = "always" if pull or no_cache else "policy", resolve_image or "policy"
    options = read_options(session, flags, prune=flags["prune"], build=build, resolve=resolve)
    options = replace(options, upgrade_hint=_UPGRADE_HINT, data_from=flags["data_from"])
    display = DeploymentDisplay(session.client, name, quiet=flags["quiet"])
    if flags["plan"]:
        return print_plan(plan_stack(session.client, stack, options, display), flags["format"])
    warn_of_unused_timeout(flags["wait_timeout"], detach=flags["detach"])
    answer = display.deploy(stack, options)
    if flags["detach"]:
        display.detach(answer.release)
    else:
        domains = list_awaited_domains(stack)
        display.wait(stack.services, answer.changes, flags["wait_timeout"], domains=domains)
    return 0


@docker_command("diff", help="Show how a stack differs from its Compose file")
@file_flags("--compose-file", "-c")
@_data_from_option
@docker_bool_option("--prune", help="Include services that are no longer referenced")
@show_values_flag
@click.argument("name", metavar="STACK")
@click.pass_obj
def diff(session: Session, name: str, prune: bool, data_from: str | None, **sources: Any) -> None:
    stack = read_stack(read_given_project(session, sources, name), name)
    display = DeploymentDisplay(session.client, name, quiet=True)
    options = DeployOptions(prune=prune, upgrade_hint=_UPGRADE_HINT, data_from=data_from)
    answer = plan_stack(session.client, stack, options, display)
    diffs, _ = find_changes(answer, shows_values=shows_values())
    lines = change_lines(answer, diffs, only_updates=True)
    click.echo("\n".join(lines) or f"Stack {name} is up to date.")
    raise click.exceptions.Exit(EXIT_CHANGES if lines else EXIT_NOTHING_TO_DO)


@docker_command("rm", aliases=("remove", "down"), help="Remove one or more stacks")
@docker_bool_option("--detach", "-d", help="Do not wait for stack removal", default=True)
@click.argument("names", metavar="STACK", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: tuple[str, ...], detach: bool) -> None:
    service_ids: list[str] = []
    try_each(names, lambda name: service_ids.extend(remove_stack(session, name)))
    if not detach:
        wait_for_removal(session.client, service_ids)


def remove_stack(session: Session, name: str, *, keeps_data: bool = True) -> list[str]:
    """Remove a stack, print what was removed, and return the IDs of its services.

    As in Docker, a missing stack isn't an error. A preview loses its data too.
    """
    try:
        answer = session.client.stacks.remove(name)
    except NotFoundError:
        click.echo(f"Nothing found in stack: {name}", err=True)
        return []
    for change in (one for one in answer.changes if not is_sent_file(one)):
        click.echo(f"Removing {NOUN_BY_TABLE[change.table]} {change.name}")
    print_warnings(answer.warnings if keeps_data and not answer.data_from else ())
    service_ids = [change.id for change in answer.changes if change.table == api.TABLE_SERVICE]
    if answer.data_from:
        _remove_preview_data(session, name, service_ids)
    return service_ids


def _remove_preview_data(session: Session, name: str, service_ids: list[str]) -> None:
    try:
        wait_for_removal(session.client, service_ids)
        volumes = remove_preview_data(session.client, name)
    except SwarmError as error:
        hint = f"The preview still has data. To free it, run `swarmctl stack rm {name}` again."
        raise CliError(f"{error.message}\n{hint}", error.exit_code) from None
    for volume in volumes:
        click.echo(f"Removing volume {volume}")
    click.echo(f"The preview {name} is removed, with its data and its own images.")
