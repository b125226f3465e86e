"""Move the datasets of a node whose drain has `--move-volumes`, one at a time."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import describe_awaited, transfers_of
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_involved_node
from swarm.manager.core.transfers.destinations import Destinations
from swarm.model.transfers import is_backup
from swarm.model.units import NS_PER_MINUTE
from swarm.model.volumes import is_folder

_RETRY_NS = NS_PER_MINUTE
# A move that always fails late must not stop a database every minute.
_RETRY_AFTER_STOPS_NS = 15 * NS_PER_MINUTE
# Single faults of nodes and networks explain this many of those failures in an hour.
_QUICK_RETRIES = 3


def new_transfer(
    kind: api.TransferKind.ValueType, dataset: api.Dataset, key: str, next_id: str
) -> api.Transfer:
    """Return the row of a transfer that builds a generation, still without its destination."""
    row = api.Transfer(id=key, kind=kind, dataset_id=dataset.id, owner=dataset.owner)
    row.node_id, row.generation_id, row.next_id = dataset.node_id, dataset.generation.id, next_id
    if kind == api.TRANSFER_KIND_MOVE:
        names = (volume.name for volume in dataset.volumes if not is_folder(volume.name))
        row.volumes.extend(api.DatasetVolume(name=name) for name in names)
    return row


def move_next_dataset(ctx: PassContext, node_id: str) -> int | None:
    """Start the drain's next move. Return the time of a retry, if only failed ones are left."""
    view = ctx.draft.base
    node = view.node(node_id) or api.Node()
    unmoved = find_unmoved(view, node) if node.status.state == api.NODE_STATE_READY else []
    running = view.find(api.Transfer, by_involved_node, node_id)
    if not unmoved or any(row.node_id == node_id and not is_backup(row) for row in running):
        return None
    if describe_awaited(view):
        return ctx.now_ns + _RETRY_NS
    dataset = min(unmoved, key=lambda row: (_retry_at_ns(view, row), row.id))
    # A time that is further ahead comes from a leader whose clock was wrong.
    if 0 < _retry_at_ns(view, dataset) - ctx.now_ns <= _RETRY_AFTER_STOPS_NS:
        return _retry_at_ns(view, dataset)
    move = new_transfer(api.TRANSFER_KIND_MOVE, dataset, ctx.ids.new(), ctx.ids.new())
    # Without a destination, the transfer fails and so reports why there is none.
    move.to_node_id = Destinations(ctx.draft, ctx.scheduler.nodes, dataset).choose_node()
    move.by_drain = True
    ctx.draft.create(move)
    return None


def find_unmoved(view: View, node: api.Node) -> list[api.Dataset]:
    """Return the datasets that the node's drain has yet to move."""
    return [
        row
        for row in (rows.on_node(view, node.id) if node.spec.drain.move_volumes else ())
        if not rows.is_per_node_dataset(row)
        and not all(is_folder(volume.name) for volume in row.volumes)
    ]


def _retry_at_ns(view: View, dataset: api.Dataset) -> int:
    """Return when the drain may try to move the dataset again, or 0 if it hasn't failed to."""
    moves = (row for row in transfers_of(view, dataset.id) if row.by_drain and row.error)
    failed = [row for row in moves if row.generation_id == dataset.generation.id]
    is_harmful = sum(row.stops_tasks for row in failed) > _QUICK_RETRIES
    times_ns = (
        row.ended_at_ns + (_RETRY_AFTER_STOPS_NS if row.stops_tasks and is_harmful else _RETRY_NS)
        for row in failed
    )
    return max(times_ns, default=0)
