"""Move the volumes of a node whose drain has `--move-volumes`, one group at a time."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_involved_node
from swarm.manager.core.transfers.preconditions import choose_destination
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.groups import group_of, has_data_to_copy
from swarm.manager.core.volumes.locks import transfers_of
from swarm.model.transfers import has_ended, is_backup
from swarm.model.units import NS_PER_MINUTE

_RETRY_NS = NS_PER_MINUTE
# A move that always fails late must not stop a database every minute.
_RETRY_AFTER_STOP_NS = 15 * NS_PER_MINUTE


def move_next_group(ctx: PassContext, node_id: str) -> int | None:
    """Start the drain's next move. Return the time of a retry, if only failed ones are left."""
    view = ctx.draft.base
    node = view.node(node_id) or api.Node()
    if not node.spec.drain.move_volumes or node.status.state != api.NODE_STATE_READY:
        return None
    for row in view.find(api.Transfer, by_involved_node, node_id):
        if not is_backup(row) and row.node_id == node_id and not has_ended(row):
            return None
    retry_ns_by_name = {row.name: _retry_at_ns(view, row) for row in find_unmoved(view, node)}
    if not retry_ns_by_name:
        return None
    name = min(sorted(retry_ns_by_name), key=retry_ns_by_name.__getitem__)
    # A time that is further ahead comes from a leader whose clock was wrong.
    if 0 < retry_ns_by_name[name] - ctx.now_ns <= _RETRY_AFTER_STOP_NS:
        return retry_ns_by_name[name]
    transfer = api.Transfer(
        id=ctx.ids.new(),
        kind=api.TRANSFER_KIND_MOVE,
        volumes=group_of(view, [name], node_id).volumes,
        node_id=node_id,
        by_drain=True,
    )
    # Without a destination, the transfer fails and so reports why there is none.
    transfer.to_node_id = choose_destination(view, ctx.scheduler.nodes, transfer)
    ctx.draft.create(transfer)
    return None


def find_unmoved(view: View, node: api.Node) -> list[api.VolumeRecord]:
    """Return the records of the volumes that the node's drain has yet to move."""
    rows = records.active_on_node(view, node.id) if node.spec.drain.move_volumes else ()
    return [row for row in rows if records.holds_data(row) and has_data_to_copy(view, row)]


def _retry_at_ns(view: View, record: api.VolumeRecord) -> int:
    """Return when the drain may try to move the volume again, or 0 if it hasn't failed to."""
    times_ns = (
        row.ended_at_ns + (_RETRY_AFTER_STOP_NS if row.stops_tasks else _RETRY_NS)
        for row in transfers_of(view, record.name)
        if row.by_drain and row.error and row.node_id == record.node_id
    )
    return max(times_ns, default=0)
