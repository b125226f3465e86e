"""Say why a drained node isn't empty, and what its user can do about that."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.datasets.coverage import advise_on_loss
from swarm.manager.core.datasets.generations import transfers_of
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.drains import find_unmoved, is_movable
from swarm.model.quoting import quote_operand
from swarm.model.services.modes import is_job
from swarm.model.services.tasks import (
    has_failed,
    is_desired_running,
    is_terminal,
    slot_key,
    task_name,
    why_ended,
)
from swarm.model.text import blank_unprintable, ellipsis, join_names

# A node can have hundreds of services that wait for the same reason.
_OBSTACLES_MAX = 10
_ERROR_WIDTH_MAX = 300


def judge_drain(view: View, node: api.Node) -> api.DrainStatus | None:
    """Return what holds up the node's drain, or None if the node isn't drained."""
    if node.spec.availability != api.NODE_AVAILABILITY_DRAIN:
        return None
    if is_down(node) and (waits := _as_texts(describe_waiting_data(view, node))):
        return api.DrainStatus(obstacles=waits, is_stuck=True)
    left = [task for task in view.tasks_of_node(node.id) if not is_terminal(task)]
    unmoved = find_unmoved(view, node)
    moving_ids = {row.id for row in unmoved}
    staying = [task for task in left if is_desired_running(task)]
    tied = [task for task in staying if _is_tied(view, node, task, moving_ids)]
    tied_ids = {task.id for task in tied}
    obstacles = [
        *_describe_tied(node, tied),
        *_describe_failed_moves(view, unmoved),
        *filter(None, (_why_stays(view, task) for task in staying if task.id not in tied_ids)),
    ]
    status = api.DrainStatus(obstacles=_as_texts(obstacles))
    status.is_stuck = bool(tied) and len(tied) == len(left) and not unmoved
    if tied:
        datasets = (row for task in tied for row in rows.of_task(view, task))
        can_move = any(is_movable(row) and not any(rows.list_fixed(view, row)) for row in datasets)
        status.can_stop_tasks, status.can_move_volumes = True, can_move
    status.advice = _advise(view, node, status)
    return status


def describe_waiting_data(view: View, node: api.Node) -> Iterator[str]:
    """Yield sentences for each dataset in use on a node that is down. No drain can move those."""
    name = hostname_of(node)
    for row in rows.on_node(view, node.id):
        if rows.is_per_node_dataset(row) or not rows.list_lasting(view, row):
            continue
        start = f"Node {name} is down, so the drain can't move the {rows.describe_in_full(row)}."
        if takeover := standbys.describe_takeover(view, row):
            yield f"{start} The data {takeover}"
        else:
            source, command = advise_on_loss(view, row)
            yield (
                f"{start} The data waits until {name} returns. If {name} is lost, switch it off. "
                f"To continue {source}, run {command}"
            )


def _as_texts(obstacles: Iterable[str]) -> list[str]:
    """Drop repetitions. Nodes and containers write parts of the texts, so clean those too."""
    return [blank_unprintable(text) for text in dict.fromkeys(obstacles)][:_OBSTACLES_MAX]


def _is_tied(view: View, node: api.Node, task: api.Task, moving_ids: set[str]) -> bool:
    """Return True if the task keeps running because of data that the drain doesn't move."""
    keeps_running = node.spec.HasField("drain") and not node.spec.drain.stop_stateful
    is_tied = any(one.dataset_id not in moving_ids for one in rows.list_ties(view, task))
    return keeps_running and is_tied and not is_job(view.current_spec(task.service_id))


def _describe_tied(node: api.Node, tied: Sequence[api.Task]) -> Iterator[str]:
    if names := sorted(set(map(task_name, tied))):
        where = hostname_of(node)
        yield f"These tasks stay, because their data is on {where}: {join_names(names, 20)}."


def _describe_failed_moves(view: View, unmoved: Iterable[api.Dataset]) -> Iterator[str]:
    for dataset in unmoved:
        moves = (row for row in transfers_of(view, dataset.id) if row.by_drain)
        last = max(moves, key=lambda row: row.meta.version, default=api.Transfer())
        if last.error:
            yield (
                f"The move of the {rows.describe_dataset(dataset)} has failed, and will be tried "
                f"again. {last.error}"
            )


def _why_stays(view: View, task: api.Task) -> str:
    """Say why a task that data doesn't hold is still there, or return "" if it is moving."""
    service, name = view.service(task.service_id), task.service_name
    if service is None:
        return ""
    if service.HasField("quarantine"):
        return f"The tasks of {name} stay, because the service is in quarantine."
    if is_job(view.current_spec(service.id)):
        return f"The job {name} stays until it has completed."
    # Until its volumes have moved, the scheduler would only advise the user to move them.
    if rows.list_ties(view, task):
        return ""
    successors = [
        one
        for one in view.tasks_of_slot(*slot_key(task))
        if task.id in (one.replaces, one.stranded_id)
    ]
    if successors and not successors[-1].node_id and service.pending.message:
        reason = service.pending.message.removesuffix(".")
        return f"The tasks of {name} stay until another node can run them: {reason}."
    if failed := [one for one in successors if has_failed(one)]:
        error = ellipsis(why_ended(failed[-1].status), _ERROR_WIDTH_MAX)
        return (
            f"The tasks of {name} stay, because a replacement has failed on "
            f"{view.node_name(failed[-1].node_id)}: {error}."
        )
    return ""


def _advise(view: View, node: api.Node, status: api.DrainStatus) -> str:
    if not status.obstacles:
        return ""
    update = "swarmctl node update --availability"
    name = quote_operand(rows.unique_name(view, node))
    end = f"To end the drain, run `{update} active {name}`."
    if is_down(node) or not node.spec.HasField("drain"):
        return end
    if not status.can_stop_tasks:
        return f"To stop the tasks anyway, run `{update} drain {name}`. {end}"
    move = f"To take their volumes along, run `{update} drain --move-volumes {name}`."
    if not status.can_move_volumes:
        move = "Their data can't move, because bind mounts and driver options aren't copied."
    stop = f"To stop them until the node is back, run `{update} drain --stop-stateful {name}`."
    return f"{move} {stop} {end}"
