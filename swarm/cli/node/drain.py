"""Waits for a rolling drain to finish, and shows the tasks and volumes that remain on the node."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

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
from swarm.model.quoting import quote_operand, quote_word
from swarm.model.services.modes import is_job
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
    if left := client.nodes.get(node_id).movable_volumes:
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
        left, volumes = _find_remaining(client, node_id, name)
        text = _progress_line(client, left, volumes)
        if text != shown:
            display.finish(text)
            shown = text
        for view in moves.poll(node_id):
            _show_move(display, view)
            moved += [view] if view.transfer.ended_at_ns else []
        if not (left or volumes):
            return moved
        if timeout_s is not None and time.monotonic() - started >= timeout_s:
            waited = format_duration(round(timeout_s * NS_PER_SECOND))
            raise CliError(f"Node {name} is not empty after {waited}: {text}. {_continues(name)}")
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


def _find_remaining(client: Client, node_id: str, name: str) -> tuple[list[api.Task], list[str]]:
    """Return the node's unfinished tasks, and the volumes that have yet to move.

    Raise CliError if the drain can't empty the node.
    """
    try:
        found = client.nodes.get(node_id)
    except NotFoundError as error:
        raise CliError(f"Node {name} was removed before it was empty.") from error
    spec = found.node.spec
    if spec.availability != api.NODE_AVAILABILITY_DRAIN:
        raise CliError(f"Another update has ended the drain of node {name}.")
    if found.volumes_to_move and found.node.status.state == api.NODE_STATE_DOWN:
        raise CliError(
            f"Node {name} is down, so {name_volumes(found.volumes_to_move)} can't move until it "
            "returns. If the node is lost, run `swarmctl backup restore "
            f"{quote_word(found.volumes_to_move[0])}`."
        )
    left = [view for view in client.tasks.list(node_ids=[node_id]) if not is_terminal(view.task)]
    keeps_stateful = spec.HasField("drain") and not spec.drain.stop_stateful
    if left and keeps_stateful and not found.volumes_to_move and all(map(_must_stay, left)):
        names = ", ".join(sorted({replica_name(v.task.service_name, v.task.slot) for v in left}))
        other = "To take their volumes along, add --move-volumes instead."
        if spec.drain.move_volumes:
            other = "Bind mounts aren't copied."
        raise CliError(
            f"Node {name} isn't empty, because these tasks have their data there: {names}. To "
            f"stop them until the node is back, run `swarmctl node update --availability drain "
            f"--stop-stateful {quote_operand(name)}`. {other}"
        )
    return [view.task for view in left], list(found.volumes_to_move)


def _must_stay(view: api.TaskView) -> bool:
    return view.is_stateful and is_desired_running(view.task) and not is_job(view.spec)


def _progress_line(client: Client, left: Sequence[api.Task], volumes: Sequence[str]) -> str:
    if not left:
        return f"volumes left: {name_volumes(volumes)}" if volumes else ""
    names = sorted({replica_name(task.service_name, task.slot) for task in left})
    shown = ", ".join(sorted(names, key=natural_key)[:_NAMES_MAX])
    more = f" and {len(left) - _NAMES_MAX} more" if len(left) > _NAMES_MAX else ""
    tasks = "task" if len(left) == 1 else "tasks"
    # Until its volumes have moved, a service's reason would only advise the user to move them.
    waits = "".join(f"; {line}" for line in _pending_reasons(client, () if volumes else left))
    return f"{len(left)} {tasks} left: {shown}{more}{waits}"


def _pending_reasons(client: Client, left: Iterable[api.Task]) -> Iterable[str]:
    """Yield the reasons why replacement tasks can't be scheduled."""
    for view in client.services.get_existing([task.service_id for task in left]):
        if message := view.service.pending.message:
            yield f"{view.service.name}: {message.removesuffix('.')}"
