"""The `stop`, `kill` and `rm` subcommands of `swarmctl compose`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from signal import SIGKILL
from typing import TypeVar

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.compose.state import ServiceState, follow_states, in_start_order, read_states
from swarm.cli.container.list import remove_if_exists, scale_to_zero
from swarm.cli.container.stop import grace_of, parse_signal, send_signal
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.flags import INT, STRING, docker_bool_option, ignored_option
from swarm.client import Client, NotFoundError, SwarmError
from swarm.model.modes import is_per_node
from swarm.model.restart import delay_ns
from swarm.model.tasks import is_terminal
from swarm.model.units import NS_PER_SECOND

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")

# Stopping a container blocks one thread until the container has exited.
_THREADS_MAX = 64
# The time allowed for scaling a service to zero after its tasks exit. If a service's restart delay
# is shorter, signalling its tasks first would let replacements start.
_SCALE_WITHIN_NS = 2 * NS_PER_SECOND

timeout_option = click.option(
    "--timeout", "-t", type=INT, help="Specify a shutdown timeout in seconds"
)


@click.command("stop", cls=DockerCommand, help="Stop services")
@timeout_option
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def stop(options: ComposeOptions, services: tuple[str, ...], timeout: int | None) -> None:
    states = read_states(options.session.client, options.find_services(services))
    stop_services(options.session.client, states, timeout)
    _print_stopped(states)


@click.command(
    "kill",
    cls=DockerCommand,
    help="Force stop service containers",
    unsupported=("--remove-orphans",),
)
@click.option(
    "--signal", "-s", type=STRING, default="SIGKILL", help="SIGNAL to send to the container"
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def kill(options: ComposeOptions, services: tuple[str, ...], signal: str) -> None:
    client, number = options.session.client, parse_signal(signal)
    states = read_states(client, options.find_services(services))
    if number == SIGKILL:
        stop_services(client, states, 0, signal)
        _print_stopped(states)
        return
    for state in states:
        for task in state.running_tasks:
            send_signal(client, task, api.TaskSignal(name=signal))
        click.echo(state.short_name)


@click.command("rm", cls=DockerCommand, help="Remove stopped service containers")
@docker_bool_option("--force", "-f", help="Don't ask to confirm removal")
@docker_bool_option("--stop", "-s", help="Stop the containers, if required, before removing")
@ignored_option(
    "--volumes", "-v", help="Remove any anonymous volumes attached to containers (always on)"
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def rm(options: ComposeOptions, services: tuple[str, ...], force: bool, stop: bool) -> None:
    client = options.session.client
    states = read_states(client, options.find_services(services, one_offs=True))
    chosen = {state.name: state for state in states if stop or state.is_stopped}
    if not chosen:
        click.echo("No stopped containers", err=True)
    elif force or click.confirm(f"Going to remove {', '.join(chosen)}. Are you sure?"):
        stop_services(client, list(chosen.values()))
        act_on_each(chosen, lambda name: remove_if_exists(client, chosen[name].view.service.id))


def remove_services(
    client: Client, services: Sequence[api.ServiceView], *, quiet: bool = False
) -> None:
    for view in services:
        if not quiet:
            click.echo(f"Removing service {view.service.name}")
        remove_if_exists(client, view.service.id)


def stop_services(
    client: Client,
    states: Sequence[ServiceState],
    timeout_s: int | None = None,
    signal: str = "",
    on_exit: Callable[[Sequence[ServiceState]], object] = lambda _: None,
) -> None:
    """Stop services in reverse dependency order, and wait until their containers have exited.

    If a service's restart policy would restart it, the service is scaled to zero, which deletes its
    tasks. `on_exit` receives the services' states before that, and may be called from any thread.
    Other services keep their tasks, including logs and exit codes. Global services can't be stopped
    and are skipped.
    """

    def stop_service(state: ServiceState) -> None:
        now = [state]
        if timeout_s is not None or delay_ns(state.view.spec.task.restart) >= _SCALE_WITHIN_NS:
            now = end_tasks(client, now, timeout_s, signal)
            on_exit(now)
        if not all(ended.is_stopped for ended in now):
            with suppress(NotFoundError):  # A `run --rm` container may be gone already.
                scale_to_zero(client, state.view.service.id)
            # Wait only for the tasks known now, because another client may restart the service in
            # the meantime.
            known_ids = {task.id for ended in now for task in ended.tasks}
            _wait_until(client, now, lambda task: task.id not in known_ids)

    stoppable = [s for s in states if not (is_per_node(s.view.spec) or s.is_stopped)]
    for group in reversed(in_start_order(stoppable)):
        _map_at_once(stop_service, group)


def end_tasks(
    client: Client, states: Sequence[ServiceState], timeout_s: int | None, signal: str = ""
) -> list[ServiceState]:
    """Signal the running tasks, kill them after the timeout, and return the services' new states.

    The signal and timeout default to each service's stop signal and stop grace period. Unreachable
    tasks are skipped.
    """

    def end_task(pair: tuple[api.Task, api.ServiceSpec]) -> str:
        task, spec = pair
        grace_ns = grace_of(spec.task.container, timeout_s)
        try:
            send_signal(client, task, api.TaskSignal(name=signal, kill_after_ns=grace_ns))
        except SwarmError:
            return ""
        return task.id

    running = [(task, state.view.spec) for state in states for task in state.running_tasks]
    ended_ids = set(_map_at_once(end_task, running))
    return _wait_until(client, states, lambda task: task.id not in ended_ids)


def _map_at_once(act: Callable[[_Item], _Result], items: Sequence[_Item]) -> list[_Result]:
    pool = ThreadPoolExecutor(_THREADS_MAX)
    try:
        return list(pool.map(act, items))
    finally:
        # Don't wait for the threads, so that a second Ctrl-C takes effect immediately.
        pool.shutdown(wait=False, cancel_futures=True)


def _wait_until(
    client: Client, states: Sequence[ServiceState], may_run: Callable[[api.Task], bool]
) -> list[ServiceState]:
    """Wait for all tasks to end, except those for which `may_run` returns True.

    Return the services' new states.
    """
    with closing(follow_states(client, [state.view.service.id for state in states])) as changes:
        return next(
            now
            for now in changes
            if all(is_terminal(task) or may_run(task) for state in now for task in state.tasks)
        )


def _print_stopped(states: Sequence[ServiceState]) -> None:
    by_name = {state.short_name: state for state in states}
    act_on_each(by_name, lambda name: check_stoppable(by_name[name]))


def check_stoppable(state: ServiceState) -> None:
    """Raise CliError if the service is global and still active, because it can't be stopped."""
    if is_per_node(state.view.spec) and not state.is_stopped:
        raise CliError(f"{state.name} is global and runs on every node until you remove it.")
