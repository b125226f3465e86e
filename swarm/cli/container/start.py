"""The `swarmctl start`, `restart`, `wait` and `port` commands."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress

import click

from swarm import api
from swarm.cli.container.list import (
    find_container,
    newest_task,
    remove_if_exists,
    scale_to_zero,
    watch_tasks,
)
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.session import Session
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.containers import Runs, list_containers, time_limit, watch_container
from swarm.model.containers import Container, has_started, was_cancelled
from swarm.model.docker.container import published_ports
from swarm.model.networks import fixed_addresses_of
from swarm.model.tasks import is_terminal

# Starting a container fails if the scheduler hasn't assigned it to a node within this time.
_PLACEMENT_TIMEOUT_S = 10.0


@click.command(
    "start",
    cls=DockerCommand,
    help="Start one or more stopped containers",
    unsupported=(
        "--attach", "-a", "--checkpoint", "--checkpoint-dir", "--detach-keys",
        "--interactive", "-i",
    ),
)  # fmt: skip
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def start(session: Session, references: tuple[str, ...]) -> None:
    act_on_each(references, lambda reference: _start_task(session.client, reference, force=False))


@click.command(
    "restart",
    cls=DockerCommand,
    help="Restart one or more containers",
    unsupported=("--signal", "-s", "--time", "--timeout", "-t"),
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def restart(session: Session, references: tuple[str, ...]) -> None:
    act_on_each(references, lambda reference: _start_task(session.client, reference, force=True))


def _start_task(client: Client, reference: str, *, force: bool) -> None:
    """Start a container and wait until it runs, or raise CliError.

    With `force`, restart the container if it is already running.
    """
    container = find_container(client, reference)
    if force or container.state != "running":
        start_container(client, container)


def start_container(client: Client, container: Container) -> None:
    """Start a container, or replace its running task, and wait until it runs.

    Raise SwarmError if it can't start. The container is then stopped, or removed if it has `--rm`.
    """
    service_id = container.service.id
    # A container that was created but never started already has a task. Reuse that task, because
    # the user may have copied files into it.
    is_prepared = container.spec.unstarted and container.status.state <= api.TASK_STATE_READY

    def start_spec(spec: api.ServiceSpec) -> None:
        spec.unstarted, spec.replicated.replicas = False, 1
        spec.task.force_update += not is_prepared

    _release_endpoints(client, container)
    with client.clone() as watching, ExitStack() as on_failure:
        # Open the watch before starting, because a `--rm` container may exit and be removed
        # quickly.
        changes = watch_container(watching, container)
        earlier = {key for key, task in next(changes).tasks.items() if _is_past(task)}
        if container.spec.HasField("remove_after_ns"):
            on_failure.callback(remove_if_exists, client, service_id)
        client.services.edit(service_id, start_spec)
        if not container.spec.HasField("remove_after_ns"):
            on_failure.callback(scale_to_zero, client, service_id)
        task = _await_start(client, watching, service_id, changes, earlier)
        if not has_started(task):
            raise CliError(f"cannot start container {container.service.name}: {task.status.err}")
        on_failure.pop_all()


def _is_past(task: api.Task) -> bool:
    return task.status.state >= api.TASK_STATE_STARTING


def _await_start(
    client: Client, watching: Client, service_id: str, changes: Iterator[Runs], earlier: set[str]
) -> api.Task:
    """Wait for a task that is not in `earlier` to start or fail, and return it.

    If the newest task is still unscheduled after the placement timeout, return that task.
    """
    unplaced: list[api.Task] = []

    def is_unplaced() -> bool:
        with suppress(SwarmError):
            newest = newest_task(client, service_id)
            if newest is not None and newest.task.status.state == api.TASK_STATE_PENDING:
                unplaced.append(newest.task)
        return bool(unplaced)

    with time_limit(watching, _PLACEMENT_TIMEOUT_S, only_if=is_unplaced):
        for runs in changes:
            for task in runs.tasks.values():
                is_decided = has_started(task) or (is_terminal(task) and not was_cancelled(task))
                if is_decided and task.id not in earlier:
                    return task
        raise CliError("the container was removed before it started")
    return unplaced[0]


def _release_endpoints(client: Client, starting: Container) -> None:
    """Free the ports and fixed IPs that `starting` needs but stopped containers still reserve."""
    wanted = {(port.protocol, port.published_port) for port in starting.spec.endpoint.ports}
    fixed = set(fixed_addresses_of(starting.spec.task.networks))
    for other in list_containers(client) if wanted or fixed else ():
        held = {(port.protocol, port.published_port) for port in other.service.ports}
        is_in_the_way = held & wanted or fixed.intersection(other.service.reserved_addresses)
        if is_in_the_way and other.stays_stopped and other.id != starting.id:
            with suppress(NotFoundError):
                scale_to_zero(client, other.service.id)


@click.command(
    "wait",
    cls=DockerCommand,
    help="Block until one or more containers stop, then print their exit codes",
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def wait(session: Session, references: tuple[str, ...]) -> None:
    errors: list[str] = []
    for reference in references:
        try:
            click.echo(_exit_code(session.client, reference))
        except SwarmError as error:
            errors.append(error.message)
    if errors:
        raise CliError("\n".join(errors))


def _exit_code(client: Client, reference: str) -> int:
    """Wait for a container to exit and return its exit code. Raise CliError if it is unknown."""
    container = find_container(client, reference)
    newest = container.task
    if newest is None and container.state == "exited":
        raise CliError(f"Container {reference} was stopped. Its exit code is unknown.")
    task_id = newest.task.id if newest is not None else ""
    ended = _wait_for_exit(client, container.service.id, task_id)
    if not ended.status.container.HasField("exit_code"):
        raise CliError(f"container {reference} did not run: {ended.status.err}")
    return ended.status.container.exit_code


def _wait_for_exit(client: Client, service_id: str, task_id: str) -> api.Task:
    """Wait for a task to end. An empty `task_id` matches any task of the service."""
    tasks = watch_tasks(client, service_id)
    return next(task for task in tasks if is_terminal(task) and task_id in ("", task.id))


@click.command(
    "port", cls=DockerCommand, help="List port mappings or a specific mapping for the container"
)
@click.argument("reference", metavar="CONTAINER")
@click.argument("private_port", metavar="PRIVATE_PORT[/PROTO]", required=False)
@click.pass_obj
def port(session: Session, reference: str, private_port: str | None) -> None:
    service = find_container(session.client, reference).service
    published = published_ports(api.ServiceView(service=service))
    if private_port is None:
        for target, addresses in published.items():
            for address in addresses:
                click.echo(f"{target} -> {address['HostIp']}:{address['HostPort']}")
        return
    wanted = private_port if "/" in private_port else f"{private_port}/tcp"
    if wanted not in published:
        raise CliError(f"Error: No public port '{wanted}' published for {reference}")
    for address in published[wanted]:
        click.echo(f"{address['HostIp']}:{address['HostPort']}")
