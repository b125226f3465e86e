"""Waits for a rolling drain to finish, and shows the tasks and volumes that remain on the node."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.output.progress import ProgressDisplay
from swarm.cli.service.change_flags import wait_limit_s
from swarm.cli.service.plan import replica_name
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.cli.volume.transfers import show_restart, show_transfer
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.data.transfer_results import describe_result
from swarm.client.operations.data.transfers import DrainMoves, check_succeeded
from swarm.client.operations.names import natural_key
from swarm.model.quoting import quote_operand
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.time.durations import NS_PER_SECOND, format_duration
from swarm.model.transfers import name_volumes

_PAUSE_S = 0.5
_NAMES_MAX = 5


def wait_for_drain(
    client: Client,
    node_id: str,
    name: str,
    moves: DrainMoves,
    *,
    quiet: bool,
    timeout_ns: int | None,
) -> None:
    """Wait until the node has no tasks left, and no volumes that will move.

    Ctrl-C stops the wait but not the drain. Raise SwarmError on timeout, if the drain is cancelled,
    if a move fails, or if a stack doesn't work after its move.
    """
    # A large volume takes hours, so moves have no default limit.
    has_moves = timeout_ns is None and client.nodes.get(node_id).volumes_to_move
    timeout_s = None if has_moves else wait_limit_s(timeout_ns)
    with explain_interrupt(f"node ps {name}"):
        moved = _poll_drain(client, node_id, name, moves, quiet, timeout_s)
    found = client.nodes.get(node_id)
    if found.node.status.state == api.NODE_STATE_DOWN:
        click.echo(
            f"verify: Node {name} is down, and has lost its tasks. If its containers still run, "
            "they stop when it returns."
        )
    elif left := found.movable_volumes:
        click.echo(
            f"verify: Node {name} has no tasks, but still has the data of {name_volumes(left)}. "
            "To move it, drain the node with --move-volumes."
        )
    else:
        click.echo(f"verify: Node {name} is empty")
    show_restart(client, moved, quiet=quiet)


def _poll_drain(
    client: Client,
    node_id: str,
    name: str,
    moves: DrainMoves,
    quiet: bool,
    timeout_s: float | None,
) -> list[api.TransferView]:
    """Show the progress until the node is empty, and return the moves that have succeeded."""
    started, shown, display = time.monotonic(), "", new_display(quiet=quiet)
    moved: list[api.TransferView] = []
    while True:
        found, left = _read_drain(client, node_id, name), _list_remaining(client, node_id)
        is_down = found.node.status.state == api.NODE_STATE_DOWN
        volumes = () if is_down else found.volumes_to_move
        text = _progress_line(left, volumes)
        if (whole := "\n".join([text, *found.drain.obstacles]).strip()) != shown:
            display.finish(shown := whole)
        for view in moves.poll(node_id):
            _show_move(display, view)
            moved += [view] if view.transfer.ended_at_ns else []
        if not (left or volumes):
            return moved
        if timeout_s is not None and time.monotonic() - started >= timeout_s:
            waited = format_duration(round(timeout_s * NS_PER_SECOND))
            head = f"Node {name} is not empty after {waited}: {text}."
            if found.drain.advice:
                advice = f"The drain continues. {found.drain.advice}"
                raise CliError("\n".join([head, *found.drain.obstacles, advice]))
            raise CliError(f"{head} {_continues(name)}")
        time.sleep(_PAUSE_S)


def _continues(name: str) -> str:
    return (
        f"The drain continues. See `swarmctl node ps {name}`, or cancel it with `swarmctl node "
        f"update --availability active {quote_operand(name)}`."
    )


def _show_move(display: ProgressDisplay, view: api.TransferView) -> None:
    """Show a move's progress or result. Raise CliError if it has failed."""
    if not view.transfer.ended_at_ns:
        show_transfer(display, view)
        return
    try:
        check_succeeded([view])
    except SwarmError as error:
        raise CliError(f"{error.message}\n{_continues(view.hostname)}") from None
    display.finish(describe_result(view))


def _read_drain(client: Client, node_id: str, name: str) -> api.NodeView:
    """Return the node. Raise CliError if the drain can't empty it."""
    try:
        found = client.nodes.get(node_id)
    except NotFoundError as error:
        raise CliError(f"Node {name} was removed before it was empty.") from error
    if found.node.spec.availability != api.NODE_AVAILABILITY_DRAIN:
        raise CliError(f"Another update has ended the drain of node {name}.")
    if found.drain.is_stuck:
        lines = [f"Node {name} isn't empty.", *found.drain.obstacles, found.drain.advice]
        raise CliError("\n".join(filter(None, lines)))
    return found


def _list_remaining(client: Client, node_id: str) -> list[api.Task]:
    """Return the node's unfinished tasks. A node that is down can't confirm that one has ended."""
    return [
        view.task
        for view in client.tasks.list(node_ids=[node_id])
        if not is_terminal(view.task) and (is_desired_running(view.task) or not view.node_down)
    ]


def _progress_line(left: Sequence[api.Task], volumes: Sequence[str]) -> str:
    if not left:
        return f"volumes left: {name_volumes(volumes)}" if volumes else ""
    names = sorted({replica_name(task.service_name, task.slot) for task in left})
    shown = ", ".join(sorted(names, key=natural_key)[:_NAMES_MAX])
    more = f" and {len(left) - _NAMES_MAX} more" if len(left) > _NAMES_MAX else ""
    tasks = "task" if len(left) == 1 else "tasks"
    return f"{len(left)} {tasks} left: {shown}{more}"
