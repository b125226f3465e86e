"""`swarmctl compose start` and `restart`. They bring edited files, and no other change."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions, NoComposeFileError
from swarm.cli.compose.running import wait_until_started
from swarm.cli.compose.stop import end_tasks, timeout_option
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.service.change_flags import wait_timeout_flag
from swarm.client import SwarmError
from swarm.client.operations.stacks.restarts import add_edited_files, build_restart
from swarm.client.operations.waiting.service_states import ServiceState, in_start_order
from swarm.compose.files.edited_files import has_files
from swarm.model.stacks.project_files import list_edited_paths
from swarm.model.stacks.stacks import short_name
from swarm.model.text import join_names


@docker_command("restart", help="Restart service containers")
@docker_bool_option("--no-deps", help="Don't restart dependent services")
@timeout_option
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def restart(
    options: ComposeOptions, services: tuple[str, ...], no_deps: bool, timeout: int | None
) -> None:
    dependents = [
        (needed.service_name, spec.annotations.name)
        for spec in _list_specs(options, ())
        for needed in spec.depends_on
        if needed.restart and services and not no_deps
    ]
    if options.find_services(services):
        _start_services(
            options, _select_states(options, services, dependents), stop_timeout_s=timeout
        )
    else:  # Docker Compose succeeds too.
        hints = options.suggest_stack(options.name, services[0]) if services else ()
        print_warnings([f"Project {options.name} has no containers to restart.", *hints])


@docker_command("start", help="Start services")
@docker_bool_option("--wait", help="Wait for services to be running|healthy")
@wait_timeout_flag
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def start(
    options: ComposeOptions, services: tuple[str, ...], wait: bool, wait_timeout: int | None
) -> None:
    dependencies = [
        (spec.annotations.name, needed.service_name)
        for spec in _list_specs(options, services)
        for needed in spec.depends_on
    ]
    states = _select_states(options, services, dependencies)
    stopped = [state for state in states if state.is_finished or state.is_scaled_to_zero]
    _start_services(options, stopped, must_run=wait, timeout_ns=wait_timeout)


def _list_specs(options: ComposeOptions, services: Sequence[str]) -> list[api.ServiceSpec]:
    """Return the file's specs, or the deployed ones if it can't be read."""
    try:
        return options.load_stack(services).services
    except SwarmError:
        return [view.spec for view in options.find_services(())]


def _select_states(
    options: ComposeOptions, services: Sequence[str], links: Collection[tuple[str, str]]
) -> list[ServiceState]:
    """Return the named or active services in start order. Each of `links` brings its second."""
    found = options.require_services(services)
    names = {view.service.name for view in found if services or options.is_active(view)}
    while more := {second for first, second in links if first in names} - names:
        names |= more
    states = [state for state in options.require_states(()) if state.name in names]
    return [state for group in in_start_order(states) for state in group]


def _start_services(
    options: ComposeOptions,
    states: Sequence[ServiceState],
    *,
    stop_timeout_s: int | None = None,
    must_run: bool = False,
    timeout_ns: int | None = None,
) -> None:
    client, names = options.session.client, [state.short_name for state in states]
    request = build_restart(client, options.name, states, _list_specs(options, names))
    if not request.services:
        return
    is_refused = _send_edits(options, request, names)
    if stop_timeout_s is not None:
        end_tasks(client, states, stop_timeout_s)
    changes = client.stacks.deploy(request).changes
    if edited := {path for one in changes for path in list_edited_paths(one.before, one.after)}:
        click.echo(f"Sent your version of {join_names(sorted(edited))}.", err=True)
    changed = [change.name for change in changes if change.table == api.TABLE_SERVICE]
    for name in changed:
        click.echo(short_name(options.name, name))
    wait_until_started(client, changed, options.name, must_run=must_run, timeout_ns=timeout_ns)
    if is_refused:
        raise CliError(
            "The services have started without your edits, as the warning explains. Deploy the "
            "edits with `swarmctl compose up -d`."
        )


def _send_edits(
    options: ComposeOptions, request: api.DeployStackRequest, names: Sequence[str]
) -> bool:
    """Add the edited files to the request. Return True if the user may have edits that it lacks."""
    try:
        if options.ignores_files:
            raise CliError("To send your edits with -p, add -f and the Compose file.")
        stack = options.load_stack(names)
        print_warnings(add_edited_files(options.session.client, request, stack, click.echo))
    except SwarmError as error:  # The services must start even if the project's folder is gone.
        if any(map(has_files, request.services)):
            print_warnings([f"The services keep their deployed files. {error.message}"])
            return not (options.ignores_files or isinstance(error, NoComposeFileError))
    return False
