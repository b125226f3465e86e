"""The `ps`, `rm` and `prune` commands for containers created by `swarmctl run`."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import EXIT_ERROR, EXIT_USAGE, CliError, act_on_each
from swarm.cli.framework.pruning import confirm_prune, prune_filter, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.output.names import display_image, hostnames, matches_name, passes_filters
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.update import change_service, scale_to
from swarm.client import Client, NotFoundError, SwarmError
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.docker.json_values import map_to_json
from swarm.model.stacks import RUN_LABEL
from swarm.model.tasks import is_terminal
from swarm.model.units import NS_PER_SECOND, ellipsis, human_duration, quote, truncate_id

_COMMAND_WIDTH = 20
_PENDING_NOTICE_S = 3.0
FILTERS = ("ancestor", "id", "label", "name", "status")
_STATES = ("created", "dead", "exited", "paused", "removing", "restarting", "running")
_ALIVE = ("running", "restarting")
_COLUMNS = (
    Column("ID", "CONTAINER ID", truncate_id),
    Column("Image", "IMAGE", display_image),
    Column("Command", "COMMAND"),
    Column("RunningFor", "CREATED"),
    Column("Status", "STATUS"),
    Column("Ports", "PORTS"),
    Column("Names", "NAMES"),
    Column("Node", "NODE"),
    Column("State", "STATE", default=False),
    Column("CreatedAt", "CREATED AT", default=False),
    Column("Labels", "LABELS", default=False),
)


def watch_tasks(client: Client, service_id: str) -> Iterator[api.Task]:
    """Yield a service's current tasks, and then each task that changes.

    If a task still has no node after a few seconds, print the reason on stderr. Raise CliError if
    the container is removed.
    """
    request = api.WatchRequest(tables=[api.TABLE_TASK], service_id=service_id)
    reason = threading.Timer(_PENDING_NOTICE_S, _print_pending_reason, (client.clone(), service_id))
    reason.daemon = True
    reason.start()
    try:
        for answer in client.cluster.watch(request):
            for event in answer.events:
                if event.object.HasField("task"):
                    if event.deleted and not is_terminal(event.object.task):
                        raise CliError("swarmctl: the container was removed", EXIT_USAGE)
                    yield event.object.task
    finally:
        reason.cancel()


def _print_pending_reason(client: Client, service_id: str) -> None:
    """Print why a task hasn't been scheduled yet.

    Watch events don't include the reason, so this fetches the task from the manager.
    """
    with contextlib.suppress(SwarmError, ValueError), contextlib.closing(client):
        task = newest_task(client, service_id)
        if task is not None and task.task.status.state == api.TASK_STATE_PENDING:
            click.echo(f"swarmctl: waiting for a node: {task.task.status.err}", err=True)


@click.command(
    "ps",
    cls=DockerCommand,
    help="List containers started with `swarmctl run`",
    unsupported=("--size", "-s"),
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
    filters = flags.parse_filters(filter, FILTERS)
    flags.filter_choices(filters, "status", _STATES)
    most = 1 if latest else max(last, 0)
    nodes = hostnames(session.client)
    every = all or most or "status" in filters
    rows = [
        _container_row(view, task, nodes, no_trunc=no_trunc)
        for view, task in _list_containers(session.client)
        if (every or state_of(view, task) in _ALIVE) and _passes_filters(view, task, filters)
    ]
    print_list(rows[: most or None], _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


def _list_containers(client: Client) -> list[tuple[api.ServiceView, api.TaskView | None]]:
    """Return all containers, newest first, each paired with its latest task."""
    services = client.services.list()
    ran = [view for view in services if RUN_LABEL in view.spec.annotations.labels]
    newest: dict[str, api.TaskView] = {}
    if ran:
        tasks = client.tasks.list(service_ids=[view.service.id for view in ran])
        newest = {v.task.service_id: v for v in sorted(tasks, key=_task_created_ns)}
    ran.sort(key=_created_ns, reverse=True)
    return [(view, newest.get(view.service.id)) for view in ran]


def _passes_filters(
    view: api.ServiceView, task: api.TaskView | None, filters: Mapping[str, Sequence[str]]
) -> bool:
    container, name = view.spec.task.container, view.spec.annotations.name
    ids = [view.service.id, *([task.task.id] if task is not None else [])]
    fits: dict[str, Callable[[str], bool]] = {
        "ancestor": lambda text: display_image(text) == display_image(container.image),
        "id": lambda text: any(known.startswith(text) for known in ids),
        # Docker prefixes container names with a slash, so filters like "^/web$" must match too.
        "name": lambda text: matches_name(name, text) or matches_name(f"/{name}", text),
        "status": lambda text: text.lower() == state_of(view, task),
    }
    return passes_filters(filters, fits, container.labels)


def state_of(view: api.ServiceView, task: api.TaskView | None) -> str:
    """Return the container's state as Docker names it, such as "running" or "exited".

    `task` is None if the container was just created or was stopped long ago.
    """
    if is_terminal(task.task) if task is not None else not view.spec.replicated.replicas:
        return "exited"
    if is_up(task) or health_of(task) == "starting":
        return "running"
    # A desired state of READY means that the task is waiting for its restart delay to pass.
    waits = task is not None and task.task.desired_state == api.TASK_STATE_READY
    return "restarting" if waits else "created"


@click.command(
    "rm", cls=DockerCommand, help="Remove one or more containers", unsupported=("--link", "-l")
)
@flags.docker_bool_option(
    "--force", "-f", help="Force the removal of a running container (uses SIGKILL)"
)
@flags.docker_bool_option(
    "--volumes", "-v", help="Remove anonymous volumes associated with the container (always on)"
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: tuple[str, ...], force: bool, volumes: bool) -> None:
    del volumes

    def remove(reference: str) -> None:
        try:
            view = find_container(session.client, reference)
        except IsServiceError:
            raise
        except NotFoundError as error:
            # Scripts rely on `rm --force` succeeding even if the container doesn't exist.
            raise CliError(error.message, 0 if force else EXIT_ERROR) from None
        state = state_of(view, newest_task(session.client, view.service.id))
        if not force and state in _ALIVE:
            raise CliError(
                f"cannot remove container {reference}: container is {state}: stop the "
                "container before removing or force remove"
            )
        _remove_service(session.client, view.service.id)

    act_on_each(references, remove)


@click.command("prune", cls=DockerCommand, help="Remove all stopped containers")
@prune_flags
@click.pass_obj
def prune(session: Session, filter: tuple[str, ...], force: bool) -> None:
    is_meant = prune_filter(filter)
    if not (force or confirm_prune("all stopped containers")):
        return
    gone = [
        view.service.id
        for view, task in _list_containers(session.client)
        if state_of(view, task) == "exited"
        and is_meant(_created_ns(view), view.spec.task.container.labels)
    ]
    if gone:
        click.echo("Deleted Containers:")
        act_on_each(gone, lambda service_id: remove_if_exists(session.client, service_id))


class IsServiceError(NotFoundError):
    """Raised when a container command is given a service or one of its tasks."""


def find_container(client: Client, reference: str) -> api.ServiceView:
    """Look up a container by name, service ID or task ID, or raise CliError."""
    try:
        found = client.services.get(reference)
    except NotFoundError:
        try:
            owner = client.tasks.get(reference).task.service_id
            found = client.services.get(owner)
        except NotFoundError:
            raise NotFoundError(f"Error: no such container: {reference}") from None
    if RUN_LABEL not in found.spec.annotations.labels:
        raise IsServiceError(f"{reference} is a service. Use `swarmctl service` instead.")
    return found


def newest_task(client: Client, service_id: str) -> api.TaskView | None:
    tasks = client.tasks.list(service_ids=[service_id])
    return max(tasks, key=_task_created_ns, default=None)


def scale_to_zero(client: Client, service_id: str) -> None:
    change_service(client, service_id, scale_to(0))


def _remove_service(client: Client, service_id: str) -> None:
    client.services.remove(service_id)


def remove_if_exists(client: Client, service_id: str) -> None:
    try:
        _remove_service(client, service_id)
    except NotFoundError:
        pass  # With --rm, the cluster may have removed the container already.


def _container_row(
    view: api.ServiceView, task: api.TaskView | None, nodes: Mapping[str, str], *, no_trunc: bool
) -> dict[str, object]:
    container = view.spec.task.container
    command = " ".join([*container.command, *container.args])
    labels, state = map_to_json(container.labels), state_of(view, task)
    created_s = _created_ns(view) // NS_PER_SECOND

    def label(name: str) -> str:
        return labels.get(name, "")

    return {
        "ID": view.service.id,
        "Image": container.image,
        "Command": quote(command if no_trunc else ellipsis(command, _COMMAND_WIDTH)),
        "RunningFor": f"{_time_since(_created_ns(view))} ago",
        "Status": _status_text(task, state) if task is not None else state.capitalize(),
        "State": state,
        "CreatedAt": time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime(created_s)),
        "Labels": ",".join(f"{key}={value}" for key, value in labels.items()),
        "Label": label,
        "Ports": ", ".join(
            f"*:{port.published_port}->{port.target_port}/{PROTOCOL.name_of(port.protocol)}"
            for port in view.service.ports
        ),
        "Names": view.spec.annotations.name,
        "Node": nodes.get(task.task.node_id, "") if task is not None else "",
    }


def _status_text(task: api.TaskView, state: str) -> str:
    since = _time_since(task.task.status.timestamp_ns)
    if state == "exited":
        return f"Exited ({exit_code(task)}) {since} ago"
    if state == "restarting":
        return f"Restarting {_time_since(_task_created_ns(task))} ago"
    if state != "running":
        return "Created"
    return f"Up {since} (health: starting)" if health_of(task) == "starting" else f"Up {since}"


def exit_code(task: api.TaskView) -> int:
    """Return the task's exit code, 0 if it is still running, or 125 if it failed to start."""
    status = task.task.status
    if status.container.HasField("exit_code"):
        return status.container.exit_code
    return 125 if is_terminal(task.task) else 0


def health_of(task: api.TaskView | None) -> str:
    """Return the task's health as Docker names it.

    A task is "starting" until its first health check passes. A running task is always healthy,
    because unhealthy tasks are stopped.
    """
    if task is not None and task.task.status.state == api.TASK_STATE_STARTING:
        return "starting"
    return "healthy" if is_up(task) else "unhealthy"


def is_up(task: api.TaskView | None) -> bool:
    return task is not None and task.task.status.state == api.TASK_STATE_RUNNING


def _time_since(at_ns: int) -> str:
    return human_duration(max(time.time_ns() - at_ns, 0))


def _created_ns(view: api.ServiceView) -> int:
    return view.service.meta.created_at_ns


def _task_created_ns(view: api.TaskView) -> int:
    return view.task.meta.created_at_ns
