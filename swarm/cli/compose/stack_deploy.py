"""The `swarmctl stack` commands that read Compose files or change a stack."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import click

from swarm import api
from swarm.cli.compose.deploy import await_deployment, print_changes, print_deployment
from swarm.cli.compose.files import file_flags, print_notes
from swarm.cli.compose.project_files import import_flag, prepare_files, print_import
from swarm.cli.framework.command import docker_command, was_given
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.framework.flags import STRING, docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.image.build import print_build
from swarm.cli.service.change_flags import (
    plan_flags,
    show_values_flag,
    shows_values,
    wait_timeout_flag,
    warn_of_unused_timeout,
)
from swarm.cli.service.plan import EXIT_CHANGES, EXIT_NOTHING_TO_DO, change_lines, print_plan
from swarm.cli.service.values import comma_separated
from swarm.cli.service.wait import show_certificates
from swarm.client import NotFoundError
from swarm.client.operations.convergence import wait_for_removal
from swarm.client.operations.plans import find_changes
from swarm.client.operations.stack_builds import build_stack
from swarm.client.operations.stacks import (
    check_domains,
    fill_volumes,
    list_awaited_domains,
    load_stack,
    plan_stack,
    read_project,
    resolve_images,
    send_stack,
)
from swarm.client.registry_logins import registry_auth
from swarm.compose.dialect import Dialect
from swarm.compose.stack import Stack

_NOT_WAITING = (
    "Since --detach=false was not specified, tasks will be created in the background. "
    "The exit code doesn't say whether they start."
)


@docker_command("deploy", aliases=("up",), help="Deploy a new stack or update an existing stack")
@file_flags("--compose-file", "-c")
@docker_bool_option(
    "--detach",
    "-d",
    help="Exit immediately instead of waiting for the stack services to converge",
    default=True,
)
@import_flag
@docker_bool_option("--no-cache", help="Build the images again, without the cache")
@docker_bool_option("--prune", help="Prune services that are no longer referenced")
@plan_flags
@docker_bool_option("--pull", help="Build the images again, with the newest base images")
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@click.option(
    "--resolve-image",
    type=STRING,
    default="always",
    help='Query the registry to resolve image digest and supported platforms ("always", '
    '"changed", "never")',
)
@wait_timeout_flag
@docker_bool_option(
    "--with-registry-auth", help="Send registry authentication details to Swarm agents"
)
@click.argument("name", metavar="STACK")
@click.pass_obj
def deploy(
    session: Session,
    name: str,
    detach: bool,
    imports: tuple[str, ...],
    no_cache: bool,
    prune: bool,
    pull: bool,
    plan: bool,
    check_index: int | None,
    format: str | None,
    quiet: bool,
    resolve_image: str,
    wait_timeout: int | None,
    with_registry_auth: bool,
    **sources: Any,
) -> None:
    if resolve_image not in ("always", "changed", "never"):
        raise CliError(f"Invalid option {resolve_image} for flag --resolve-image")
    read = _load_stack(session, name, **sources)
    client = session.client
    check_domains(client, read)
    login = partial(registry_auth, session.environment) if with_registry_auth else None
    builds = [replace(b, pull=b.pull or pull, no_cache=b.no_cache or no_cache) for b in read.builds]
    read = replace(read, builds=builds)
    files = prepare_files(client, read, imports, quiet=quiet or plan)
    if plan:
        planned, warnings = plan_stack(
            client,
            read,
            prune=prune,
            check_index=check_index,
            resolve=resolve_image,
            login=login,
            files=files,
        )
        print_warnings(warnings)
        raise click.exceptions.Exit(print_plan(planned, format))
    print_warnings(resolve_images(client, read, resolve_image, login))
    with print_build(quiet=quiet) as on_output:
        build_stack(client, read, on_output)
    on_start = partial(print_import, read, quiet=quiet)
    fill_volumes(
        client, read, files.imports, prune=prune, check_index=check_index, on_start=on_start
    )
    answer = send_stack(client, read, prune=prune, check_index=check_index, login=login)
    print_deployment(answer, quiet=quiet)
    is_explicit = was_given(click.get_current_context(), "detach")
    # A user who sets a time limit expects the command to wait.
    detach = detach and (is_explicit or wait_timeout is None)
    warn_of_unused_timeout(wait_timeout, detach=detach)
    if not detach:
        await_deployment(
            client, name, read.services, answer.changes, quiet=quiet, timeout_ns=wait_timeout
        )
        show_certificates(client, list_awaited_domains(read), quiet=quiet, timeout_ns=wait_timeout)
    elif not (quiet or is_explicit):
        click.echo(_NOT_WAITING, err=True)


@docker_command("diff", help="Show how a stack differs from its Compose file")
@file_flags("--compose-file", "-c")
@docker_bool_option("--prune", help="Include services that are no longer referenced")
@show_values_flag
@click.argument("name", metavar="STACK")
@click.pass_obj
def diff(session: Session, name: str, prune: bool, **sources: Any) -> None:
    read = _load_stack(session, name, **sources)
    answer, warnings = plan_stack(session.client, read, prune=prune)
    print_warnings(warnings)
    diffs, _ = find_changes(answer, shows_values=shows_values())
    lines = change_lines(answer, diffs, only_updates=True)
    click.echo("\n".join(lines) or f"Stack {name} is up to date.")
    raise click.exceptions.Exit(EXIT_CHANGES if lines else EXIT_NOTHING_TO_DO)


@docker_command(
    "config",
    help="Outputs the final config file, after doing merges and interpolations",
    unsupported=("--skip-interpolation",),
)
@file_flags("--compose-file", "-c")
@click.pass_obj
def config(session: Session, files: tuple[str, ...], **sources: Any) -> None:
    from swarm.compose.yaml_text import dump

    named = _split_paths(files)
    project = read_project(named, session.environment, Dialect.STACK, **sources)
    print_notes(project.notes)
    click.echo(dump(project.tree), nl=False)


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

    As in Docker, a missing stack isn't an error.
    """
    try:
        answer = session.client.stacks.remove(name)
    except NotFoundError:
        click.echo(f"Nothing found in stack: {name}", err=True)
        return []
    print_changes(answer.changes)
    print_warnings(answer.warnings if keeps_data else ())
    return [change.id for change in answer.changes if change.table == api.TABLE_SERVICE]


def _split_paths(files: Sequence[str]) -> list[str]:
    """Split comma-separated --compose-file values. Raise CliError if there are none."""
    try:
        named = [name for text in files for name in comma_separated(text)]
    except ValueError as error:
        raise CliError(f"--compose-file: {error}") from None
    if not named:
        raise CliError("please specify a Compose file (with --compose-file)")
    return named


def _load_stack(session: Session, name: str, files: Sequence[str], **sources: Any) -> Stack:
    read = load_stack(name, *_split_paths(files), environment=session.environment, **sources)
    print_notes(read.notes)
    return read
