"""The `ps`, `rm` and `prune` commands for containers created by `swarmctl run`."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Generator, Iterable, Iterator, Mapping

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_ERROR, EXIT_USAGE, CliError, act_on_each, print_warnings
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, in_utc, label_columns, print_list, time_ago
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.errors import WorkerNodeError
from swarm.client.operations.container_lookup import IsServiceError, find_container, list_containers
from swarm.client.operations.containers import (
    prune_containers,
    remove_if_exists,
    stop_container,
    stop_options,
)
from swarm.client.operations.data.volumes import remove_anonymous_volumes
from swarm.client.operations.filters import matcher
from swarm.client.operations.names import hostnames
from swarm.model.images.reference import display_image
from swarm.model.networks.ports import format_ports
from swarm.model.quoting import quote_operand
from swarm.model.services.containers import ALIVE_STATES, Container, is_container
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import ellipsis, name_all, quote, truncate_id

_COMMAND_WIDTH = 20
_WAIT_CHECK_S = 30.0  # This is rare enough for a command that runs for days.
_PENDING_NOTICE_S = 3.0


def watch_tasks(client: Client, service_id: str) -> Iterator[api.Task]:
    """Yield a service's current tasks, and then each task that changes.

    If a task waits for a node or its node is down, say so on stderr. Raise CliError if the
    container is removed.
    """
    request = api.WatchRequest(tables=[api.TABLE_TASK], service_id=service_id)
    ended = threading.Event()
    arguments = (client.clone(), service_id, ended)
    threading.Thread(target=_print_waits, args=arguments, daemon=True).start()
    try:
        for answer in client.cluster.watch(request):
            for event in answer.events:
                if event.object.HasField("task"):
                    if event.deleted and not is_terminal(event.object.task):
                        raise CliError("swarmctl: the container was removed", EXIT_USAGE)
                    yield event.object.task
    finally:
        ended.set()


def _print_waits(client: Client, service_id: str, ended: threading.Event) -> None:
    """Print each new reason why the container waits. Watch events don't include the reasons."""
    printed, delay_s = "", _PENDING_NOTICE_S
    with contextlib.closing(client):
        while not ended.wait(delay_s):
            delay_s = _WAIT_CHECK_S
            with contextlib.suppress(SwarmError, ValueError):
                if (reason := _find_wait(client, service_id)) not in ("", printed):
                    click.echo(reason, err=True)
                printed = reason


def _find_wait(client: Client, service_id: str) -> str:
    tasks = client.tasks.list(service_ids=[service_id])
    view = max(tasks, key=lambda view: view.task.meta.created_at_ns, default=None)
    if view is None or is_terminal(view.task):
        return ""
    if view.node_down:
        return "swarmctl: waiting for the container's node, which is down. It may still run there."
    return describe_wait(view.task.status) if view.task.status.err else ""


def describe_wait(status: api.TaskStatus) -> str:
    goal = "to start" if status.state >= api.TASK_STATE_READY else "for a node"
    return f"swarmctl: waiting {goal}: {status.err}"


@docker_command(
    "ps", help="List containers started with `swarmctl run`", unsupported=("--size", "-s")
)
@flags.docker_bool_option("--all", "-a", help="Show all containers (default shows just running)")
@flags.filter_option()
@flags.format_option()
@click.option(
    "--last",
    "-n",
    type=flags.INT,
    default=-1,
    help="Show n last created containers (includes all states)",
)
@flags.docker_bool_option(
    "--latest", "-l", help="Show the latest created container (includes all states)"
)
@flags.no_trunc_option()
@flags.quiet_option("Only display container IDs")
@click.pass_obj
def ps(
    session: Session,
    all: bool,
    filter: tuple[str, ...],
    format: str | None,
    last: int,
    latest: bool,
    no_trunc: bool,
    quiet: bool,
) -> None:
    filters = flags.parse_filters(filter)
    passes = matcher(session.client, "container", filters)
    most = 1 if latest else max(last, 0)
    with hint_on_worker("ps"):
        nodes = hostnames(session.client)
    every = all or most or "status" in filters
    services = list(session.client.services.list())
    found = [
        container
        for container in list_containers(session.client, listed=services)
        if (every or container.state in ALIVE_STATES) and passes(container)
    ]
    columns = _list_columns(nodes, no_trunc=no_trunc)
    print_list(found[: most or None], columns, format=format, quiet=quiet, no_trunc=no_trunc)
    # Scripts read stdout, and the flags that they use ask for nothing else.
    if not quiet and format in (None, "table"):
        click.echo(_point_to_services(services), err=True, nl=False)


def _point_to_services(views: Iterable[api.ServiceView]) -> str:
    """Return lines that say which commands list the containers of these services, or ""."""
    specs = [view.spec for view in views if not is_container(view.spec)]
    stacks = sorted({stack_of(spec.annotations.labels) for spec in specs} - {""})
    names = sorted(s.annotations.name for s in specs if not stack_of(s.annotations.labels))
    lines = [
        f"For the containers of {name_all(noun, owners)}, run `swarmctl {noun} ps "
        f"{noun.upper() if owners[1:] else quote_operand(owners[0])}`.\n"
        for noun, owners in (("stack", stacks), ("service", names))
        if owners
    ]
    return "".join(["This lists only the containers of `swarmctl run`.\n", *lines]) if lines else ""


@docker_command("rm", help="Remove one or more containers", unsupported=("--link", "-l"))
@flags.docker_bool_option(
    "--force", "-f", help="Force the removal of a running container (uses SIGKILL)"
)
@flags.docker_bool_option(
    "--volumes", "-v", help="Remove anonymous volumes associated with the container"
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: tuple[str, ...], force: bool, volumes: bool) -> None:
    def remove(reference: str) -> None:
        try:
            container = find_container(session.client, reference)
        except IsServiceError:
            raise
        except NotFoundError as error:
            # Scripts rely on `rm --force` succeeding even if the container doesn't exist.
            raise CliError(error.message, 0 if force else EXIT_ERROR) from None
        if not force and container.state in ALIVE_STATES:
            raise CliError(
                f"cannot remove container {reference}: container is {container.state}: stop the "
                "container before removing or force remove"
            )
        if container.state in ("running", "dead"):
            print_warnings(stop_container(session.client, container, stop_options("SIGKILL", 0)))
        warnings = remove_if_exists(session.client, container.service.id)
        if volumes:
            remove_anonymous_volumes(session.client, container.service, container.spec)
        else:
            print_warnings(warnings)

    act_on_each(references, remove)


@docker_command("prune", help="Remove all stopped containers")
@prune_flags
@click.pass_obj
def prune(session: Session, filter: tuple[str, ...], force: bool) -> None:
    filters = prune_filters(session, filter)
    if not (force or confirm_prune("all stopped containers")):
        return
    if gone := prune_containers(session.client, filters):
        click.echo("\n".join(["Deleted Containers:", *(found.service.id for found in gone)]))


@contextlib.contextmanager
def hint_on_worker(command: str) -> Generator[None]:
    """If a worker rejects a call in the block, name the Docker command that works there."""
    try:
        yield
    except WorkerNodeError as error:
        raise CliError(
            "This node is not a swarm manager. Run this command on a manager, or use `docker -H "
            f"unix:///var/run/swarm/docker.sock {command}` for this node's containers."
        ) from error


def _list_columns(nodes: Mapping[str, str], *, no_trunc: bool) -> Columns[Container]:
    def quote_command(container: Container) -> str:
        command = " ".join(container.command)
        return quote(command if no_trunc else ellipsis(command, _COMMAND_WIDTH))

    return (
        Column("ID", "CONTAINER ID", lambda c: c.service.id, truncate_id),
        Column("Image", "IMAGE", lambda c: c.spec.task.container.image, display_image),
        Column("Command", "COMMAND", quote_command),
        Column("RunningFor", "CREATED", lambda c: time_ago(c.service.meta.created_at_ns)),
        Column("Status", "STATUS", lambda c: c.describe_status(time.time_ns())),
        Column("Ports", "PORTS", lambda c: ", ".join(format_ports(c.service.ports))),
        Column("Names", "NAMES", lambda c: c.service.name),
        Column("Node", "NODE", lambda c: nodes.get(c.task.task.node_id, "") if c.task else ""),
        Column("State", "STATE", lambda c: c.state, default=False),
        Column(
            "CreatedAt", "CREATED AT", lambda c: in_utc(c.service.meta.created_at_ns), default=False
        ),
        *label_columns(lambda c: c.labels),
    )
