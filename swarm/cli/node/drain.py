"""Waits for a rolling drain to finish, and shows the tasks that remain on the node."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

import click

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.service.change_flags import wait_limit_s
from swarm.cli.service.plan import replica_name
from swarm.client import Client, NotFoundError
from swarm.client.operations.names import natural_key
from swarm.model.modes import is_job
from swarm.model.tasks import is_desired_running, is_terminal
from swarm.model.units import NS_PER_SECOND, format_duration

_PAUSE_S = 0.5
_NAMES_MAX = 5


def wait_for_drain(
    client: Client, node_id: str, name: str, *, quiet: bool, timeout_ns: int | None
) -> None:
    """Wait until the node has no tasks left.

    Ctrl-C stops the wait but not the drain. Raise CliError on timeout or if the drain is cancelled.
    """
    try:
        _poll_drain(client, node_id, name, quiet, wait_limit_s(timeout_ns))
    except KeyboardInterrupt:
        click.echo("Operation continuing in background.")
        click.echo(f"Use `swarmctl node ps {name}` to check progress.")
        raise
    click.echo(f"verify: Node {name} is empty")


def _poll_drain(
    client: Client, node_id: str, name: str, quiet: bool, timeout_s: float | None
) -> None:
    started, shown = time.monotonic(), ""
    while left := _remaining_tasks(client, node_id, name):
        text = _progress_line(client, left)
        if text != shown and not quiet:
            click.echo(text)
            shown = text
        if timeout_s is not None and time.monotonic() - started >= timeout_s:
            waited = format_duration(round(timeout_s * NS_PER_SECOND))
            raise CliError(
                f"Node {name} is not empty after {waited}: {text}. The drain continues. See "
                f"`swarmctl node ps {name}`, or cancel it with `swarmctl node update "
                f"--availability active {name}`."
            )
        time.sleep(_PAUSE_S)


def _remaining_tasks(client: Client, node_id: str, name: str) -> list[api.Task]:
    """Return the node's unfinished tasks. Raise CliError if the drain can't empty the node."""
    try:
        node = client.nodes.get(node_id).node
    except NotFoundError as error:
        raise CliError(f"Node {name} was removed before it was empty.") from error
    if node.spec.availability != api.NODE_AVAILABILITY_DRAIN:
        raise CliError(f"Another update has ended the drain of node {name}.")
    left = [view for view in client.tasks.list(node_ids=[node_id]) if not is_terminal(view.task)]
    keeps_stateful = node.spec.HasField("drain") and not node.spec.drain.stop_stateful
    if left and keeps_stateful and all(map(_must_stay, left)):
        names = ", ".join(sorted({replica_name(v.task.service_name, v.task.slot) for v in left}))
        raise CliError(
            f"Node {name} isn't empty, because these tasks have their data there: {names}. To "
            f"stop them until the node is back, run `swarmctl node update --availability drain "
            f"--stop-stateful {name}`."
        )
    return [view.task for view in left]


def _must_stay(view: api.TaskView) -> bool:
    return view.is_stateful and is_desired_running(view.task) and not is_job(view.spec)


def _progress_line(client: Client, left: Sequence[api.Task]) -> str:
    names = sorted({replica_name(task.service_name, task.slot) for task in left})
    shown = ", ".join(sorted(names, key=natural_key)[:_NAMES_MAX])
    more = f" and {len(left) - _NAMES_MAX} more" if len(left) > _NAMES_MAX else ""
    tasks = "task" if len(left) == 1 else "tasks"
    waits = "".join(f"; {line}" for line in _pending_reasons(client, left))
    return f"{len(left)} {tasks} left: {shown}{more}{waits}"


def _pending_reasons(client: Client, left: Iterable[api.Task]) -> Iterable[str]:
    """Yield the reasons why replacement tasks can't be scheduled."""
    for service_id in dict.fromkeys(task.service_id for task in left):
        try:
            found = client.services.get(service_id).service
        except NotFoundError:
            continue
        if found.pending.message:
            yield f"{found.name}: {found.pending.message.removesuffix('.')}"
