"""The `swarmctl compose` subcommands scale, wait, exec and attach."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from contextlib import closing, redirect_stdout
from typing import Any

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.container.attach import attach_to_running, detach_keys_option
from swarm.cli.container.exec import exec_in_task
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, act_on_each, print_warnings
from swarm.cli.framework.flags import INT, STRING, docker_bool_option, ignored_option, list_option
from swarm.cli.output.verdict import add_verdicts, finish_stacks
from swarm.cli.service.change_flags import wait_limit_s
from swarm.cli.service.create import read_env_flags
from swarm.cli.service.flags import ENV
from swarm.client import Client, SwarmError
from swarm.client.operations.services import scale_service, scale_to
from swarm.client.operations.waiting.convergence import (
    QUICK_VERIFY_S,
    check_stopped,
    wait_for_services,
)
from swarm.client.operations.waiting.service_states import ServiceState, follow_states
from swarm.model.containers.detach_keys import DetachKeys
from swarm.model.services.containers import Container
from swarm.model.text import join_names

_COUNT = re.compile("[0-9]{1,9}")


index_option = click.option(
    "--index", type=INT, default=0, help="Index of the container if service has multiple replicas"
)


@docker_command("scale", usage="[OPTIONS] SERVICE=REPLICAS...", help="Scale services")
@ignored_option("--no-deps", help="Don't start linked services (always on)")
@click.argument("scales", metavar="SERVICE=REPLICAS", nargs=-1, required=True)
@click.pass_obj
def scale(options: ComposeOptions, scales: tuple[str, ...]) -> None:
    wanted = dict(map(parse_scale, scales))
    states = options.require_states(tuple(wanted))
    client, name_by_short = options.session.client, {s.short_name: s.name for s in states}

    def scale_one(short: str) -> None:
        change = scale_to(wanted[short], "{} is global and runs on every node until you remove it.")
        print_warnings(scale_service(client, name_by_short[short], change).warnings)

    act_on_each(name_by_short, scale_one)
    stack = options.name if any(wanted.values()) else ""
    wait_until_started(client, [*name_by_short.values()], stack, scaling=True)
    if emptied := [state.view.service.id for state in states if not wanted[state.short_name]]:
        check_stopped(client.tasks.list(service_ids=emptied))


@docker_command(
    "wait",
    help="Block until containers of all (or specified) services stop",
    unsupported=("--down-project",),
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def wait(options: ComposeOptions, services: tuple[str, ...]) -> int:
    service_ids = [view.service.id for view in options.require_services(services)]
    with closing(follow_states(options.session.client, service_ids)) as changes:
        states = next(now for now in changes if all(state.is_stopped for state in now))
    last = [task for state in states for task in state.last_tasks]
    failed_code = 0
    for task in sorted(last, key=lambda task: task.meta.version):
        code = Container.of_task(api.TaskView(task=task)).exit_code
        click.echo(f'container "{task.id}" exited with status code {code}')
        failed_code = code or failed_code
    return failed_code


def parse_scale(text: str) -> tuple[str, int]:
    """Parse SERVICE=NUM. Raise CliError if it is malformed."""
    name, equals, count = text.partition("=")
    if not equals or not _COUNT.fullmatch(count):
        raise CliError(f"Invalid scale {text}. Write SERVICE=NUM.")
    return name, int(count)


def wait_until_started(
    client: Client,
    names: Sequence[str],
    stack: str,
    *,
    must_run: bool = False,
    scaling: bool = False,
    timeout_ns: int | None = None,
) -> None:
    """Wait for the services, and then end with the verdict of `stack`, unless that is empty.

    With `must_run`, even a health check that has never passed counts.
    """
    verb = "Scaled" if scaling else "Started"
    done_by_stack = {stack: f"{verb} {join_names(names)}."} if stack else {}
    try:
        progress_by_name = wait_for_services(
            client,
            names,
            timeout_s=wait_limit_s(timeout_ns),
            rollback_requested=names,
            scaling=scaling,
            verify_s=QUICK_VERIFY_S,
            forgives_broken_checks=not must_run,
        )
    except SwarmError as error:
        raise add_verdicts(client, error, dict.fromkeys(done_by_stack, "")) from None
    for progress in progress_by_name.values():
        print_warnings([*progress.warnings, *progress.advice])
    # Scripts read only the services' names from stdout.
    with redirect_stdout(sys.stderr):
        finish_stacks(client, done_by_stack, wait_limit_s(timeout_ns), quiet=False)


@docker_command(
    "exec",
    usage="[OPTIONS] SERVICE COMMAND [ARGS...]",
    help="Execute a command in a running container",
    trailing_command=True,
    unsupported=("--privileged",),
)
@docker_bool_option("--detach", "-d", help="Detached mode: Run command in the background")
@list_option("--env", "-e", type=ENV, help="Set environment variables")
@index_option
@ignored_option("--interactive", "-i", help="Keep STDIN open (always on)", hidden=True)
@ignored_option("--tty", "-t", help="Allocate a pseudo-TTY (auto-detected)", hidden=True)
@docker_bool_option(
    "--no-tty", "-T", help="Disable pseudo-TTY allocation (default if there is no terminal)"
)
@click.option("--user", "-u", type=STRING, help="Run the command as this user")
@click.option("--workdir", "-w", type=STRING, help="Path to workdir directory for this command")
@click.argument("service")
@click.argument("command", nargs=-1, required=True)
@click.pass_obj
def exec_(
    options: ComposeOptions,
    service: str,
    command: tuple[str, ...],
    index: int,
    no_tty: bool,
    **flags: Any,
) -> int:
    session = options.session
    task = find_task(options.require_states([service])[0], index)
    flags["env"] = read_env_flags({**flags, "env_file": ()}, session.environment)
    flags["interactive"] = True
    flags["tty"] = not no_tty and sys.stdin.isatty() and sys.stdout.isatty()
    return exec_in_task(session.client, task, command, flags)


@docker_command(
    "attach",
    help="Attach local standard streams to a service's running container",
    unsupported=("--sig-proxy",),
)
@detach_keys_option
@index_option
@docker_bool_option("--no-stdin", help="Do not attach STDIN")
@click.argument("service")
@click.pass_obj
def attach(
    options: ComposeOptions, service: str, index: int, detach_keys: DetachKeys, no_stdin: bool
) -> int:
    client = options.session.client
    task = client.tasks.get(find_task(options.require_states([service])[0], index).id)
    return attach_to_running(client, task, task.task.id, detach_keys, no_stdin=no_stdin)


def find_task(state: ServiceState, index: int, *, may_have_exited: bool = False) -> api.Task:
    """Return the running task of replica `index`, or of the first replica if `index` is 0.

    With `may_have_exited`, fall back to exited tasks if none is running. Raise CliError if there is
    no such task.
    """
    tasks = state.running_tasks or (state.last_tasks if may_have_exited else [])
    slot = index or min((task.slot for task in tasks), default=0)
    found = [task for task in tasks if task.slot == slot]
    if not found:
        which = f"container #{index}" if index else "container"
        raise CliError(f'service "{state.short_name}" has no running {which}')
    return found[-1]
