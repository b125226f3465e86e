"""The `stop`, `kill` and `rm` subcommands of `swarmctl compose`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from signal import SIGKILL
from typing import TypeVar

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, act_on_each, print_warnings
from swarm.cli.framework.flags import INT, STRING, docker_bool_option
from swarm.client import Client, NotFoundError
from swarm.client.operations.containers import (
    kill_task,
    parse_signal,
    remove_if_exists,
    require_stopped,
    stop_container,
    stop_options,
    stop_service,
)
from swarm.client.operations.data.volumes import remove_anonymous_volumes
from swarm.client.operations.waiting.service_states import ServiceState, in_start_order, read_states
from swarm.model.services.containers import Container
from swarm.model.services.modes import is_per_node

_Item = TypeVar("_Item")

# Stopping a container blocks one thread until the container has exited.
_THREADS_MAX = 64

timeout_option = click.option(
    "--timeout", "-t", type=INT, help="Specify a shutdown timeout in seconds"
)


@docker_command("stop", help="Stop services")
@timeout_option
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def stop(options: ComposeOptions, services: tuple[str, ...], timeout: int | None) -> None:
    states = options.select_states(services)
    warnings = stop_services(options.session.client, states, timeout)
    _print_stopped(states, warnings)


@docker_command("kill", help="Force stop service containers", unsupported=("--remove-orphans",))
@click.option(
    "--signal", "-s", type=STRING, default="SIGKILL", help="SIGNAL to send to the container"
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def kill(options: ComposeOptions, services: tuple[str, ...], signal: str) -> None:
    client, number = options.session.client, parse_signal(signal)
    states = options.select_states(services)
    if number == SIGKILL:
        _print_stopped(states, stop_services(client, states, 0, signal))
        return
    for state in states:
        for task in state.running_tasks:
            kill_task(client, task, signal)
        click.echo(state.short_name)


@docker_command("rm", help="Remove stopped service containers")
@docker_bool_option("--force", "-f", help="Don't ask to confirm removal")
@docker_bool_option("--stop", "-s", help="Stop the containers, if required, before removing")
@docker_bool_option("--volumes", "-v", help="Remove any anonymous volumes attached to containers")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def rm(
    options: ComposeOptions, services: tuple[str, ...], force: bool, stop: bool, volumes: bool
) -> None:
    client = options.session.client
    states = options.select_states(services, one_offs=True)
    chosen = {state.name: state for state in states if stop or state.is_stopped}

    def remove(name: str) -> None:
        view = chosen[name].view
        remove_services(client, [view], quiet=True, keeps_data=not volumes)
        if volumes:
            remove_anonymous_volumes(client, view.service, view.spec)

    if not chosen:
        click.echo("No stopped containers", err=True)
    elif force or click.confirm(f"Going to remove {', '.join(chosen)}. Are you sure?"):
        print_warnings(stop_services(client, list(chosen.values())))
        act_on_each(chosen, remove)


def remove_services(
    client: Client,
    services: Sequence[api.ServiceView],
    *,
    quiet: bool = False,
    keeps_data: bool = True,
) -> None:
    for view in services:
        if not quiet:
            click.echo(f"Removing service {view.service.name}")
        warnings = remove_if_exists(client, view.service.id)
        print_warnings(warnings if keeps_data else ())


def stop_services(
    client: Client,
    states: Sequence[ServiceState],
    timeout_s: int | None = None,
    signal: str = "",
    on_exit: Callable[[Sequence[ServiceState]], object] = lambda _: None,
) -> list[str]:
    """Stop services in reverse dependency order, and wait until their containers have exited.

    Each service is scaled to zero and keeps its tasks. `on_exit` then receives its state, and may
    be called from any thread. Global services can't be stopped and are skipped. Return a warning
    for each container whose node is down.
    """
    options = stop_options(signal, timeout_s)
    warnings: list[str] = []

    def stop_one(state: ServiceState) -> None:
        with suppress(NotFoundError):  # A `run --rm` container may be gone already.
            warnings.extend(stop_service(client, state.view.service.id, options))
        on_exit(read_states(client, [state.view]))

    stoppable = [s for s in states if not (is_per_node(s.view.spec) or s.is_stopped)]
    for group in reversed(in_start_order(stoppable)):
        _run_in_parallel(stop_one, group)
    return warnings


def end_tasks(
    client: Client, states: Sequence[ServiceState], timeout_s: int | None
) -> list[ServiceState]:
    """Stop the running tasks without scaling their services, and return the new states."""
    options = stop_options(None, timeout_s)

    def end_task(task: api.Task) -> None:
        with suppress(NotFoundError):
            stop_container(client, Container.of_task(api.TaskView(task=task)), options)

    _run_in_parallel(end_task, [task for state in states for task in state.running_tasks])
    return read_states(client, [state.view for state in states])


def _run_in_parallel(act: Callable[[_Item], None], items: Sequence[_Item]) -> None:
    pool = ThreadPoolExecutor(_THREADS_MAX)
    try:
        list(pool.map(act, items))
    finally:
        # Don't wait for the threads, so that a second Ctrl-C takes effect immediately.
        pool.shutdown(wait=False, cancel_futures=True)


def _print_stopped(states: Sequence[ServiceState], warnings: Sequence[str]) -> None:
    require_stopped(warnings)
    by_name = {state.short_name: state for state in states}
    act_on_each(by_name, lambda name: check_stoppable(by_name[name]))


def check_stoppable(state: ServiceState) -> None:
    """Raise CliError if the service is global and still active, because it can't be stopped."""
    if is_per_node(state.view.spec) and not state.is_stopped:
        raise CliError(f"{state.name} is global and runs on every node until you remove it.")
