"""Move the datasets of a node that is drained or shuts down.

Those with a standby go there. The others move only if the drain has `--move-volumes`.
"""

from __future__ import annotations

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.datasets.generations import describe_awaited, transfers_of
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_involved_node
from swarm.manager.core.transfers.new_rows import goes_to_pool, new_transfer
from swarm.model.nodes.conditions import is_shutting_down
from swarm.model.time.durations import NS_PER_MINUTE, NS_PER_SECOND
from swarm.model.transfers import is_backup
from swarm.model.volumes import is_folder

_RETRY_NS = NS_PER_MINUTE
# A move that always fails late must not stop a database every minute.
_RETRY_AFTER_STOPS_NS = 15 * NS_PER_MINUTE
# A shutdown has stopped the tasks already, and its machine waits only for a few seconds.
_RETRY_IN_SHUTDOWN_NS = 5 * NS_PER_SECOND
# Single faults of nodes and networks explain this many of those failures in an hour.
_QUICK_RETRIES = 3


def move_next_dataset(ctx: PassContext, node_id: str) -> int | None:
    """Start the drain's next move. Return the time of a retry, if only failed ones are left."""
    view = ctx.draft.base
    node = view.node(node_id) or api.Node()
    unmoved = find_unmoved(view, node) if node.status.state == api.NODE_STATE_READY else []
    involved = view.find(api.Transfer, by_involved_node, node_id)
    running = {row.dataset_id for row in involved if row.node_id == node_id and not is_backup(row)}
    unmoved = [row for row in unmoved if row.id not in running]
    # A drain interrupts one application at a time, but a shutdown has stopped them all.
    if not unmoved or (running and not is_shutting_down(node)):
        return None
    if describe_awaited(view):
        return ctx.now_ns + _RETRY_NS
    dataset = min(unmoved, key=lambda row: (_retry_at_ns(view, row), row.id))
    # A time that is further ahead comes from a leader whose clock was wrong.
    if 0 < _retry_at_ns(view, dataset) - ctx.now_ns <= _RETRY_AFTER_STOPS_NS:
        return _retry_at_ns(view, dataset)
    move = new_transfer(api.TRANSFER_KIND_MOVE, dataset, ctx.ids.new(), ctx.ids.new())
    # Without a destination, the transfer fails and so reports why there is none.
    places = Destinations(ctx.draft, ctx.scheduler.nodes, dataset)
    is_free = node.spec.drain.move_volumes and not is_shutting_down(node)
    move.to_node_id = places.choose_node() if is_free else dataset.standby_node_id
    move.by_drain, move.to_pool = True, goes_to_pool(ctx.draft, ctx.scheduler.nodes, move)
    ctx.draft.create(move)
    return None


def find_unmoved(view: View, node: api.Node) -> list[api.Dataset]:
    """Return the datasets that the node's drain or shutdown has yet to move."""
    return [
        row
        for row in (rows.on_node(view, node.id) if is_leaving(node) else ())
        if standbys.goes_to_standby(view, row, node)
        or (node.spec.drain.move_volumes and is_movable(row))
    ]


def is_leaving(node: api.Node) -> bool:
    return node.spec.availability == api.NODE_AVAILABILITY_DRAIN or is_shutting_down(node)


def is_movable(dataset: api.Dataset) -> bool:
    has_volumes = not all(is_folder(volume.name) for volume in dataset.volumes)
    return has_volumes and not rows.is_per_node_dataset(dataset)


def _retry_at_ns(view: View, dataset: api.Dataset) -> int:
    """Return when the drain may try to move the dataset again, or 0 if it hasn't failed to."""
    moves = (row for row in transfers_of(view, dataset.id) if row.by_drain and row.error)
    failed = [row for row in moves if row.generation_id == dataset.generation.id]
    if is_shutting_down(view.node(dataset.node_id) or api.Node()):
        return max((row.ended_at_ns + _RETRY_IN_SHUTDOWN_NS for row in failed), default=0)
    is_harmful = sum(row.stops_tasks for row in failed) > _QUICK_RETRIES
    times_ns = (
        row.ended_at_ns + (_RETRY_AFTER_STOPS_NS if row.stops_tasks and is_harmful else _RETRY_NS)
        for row in failed
    )
    return max(times_ns, default=0)
