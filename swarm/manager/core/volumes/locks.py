"""What a restore or a move means for the tasks on its volumes (docs/design/data.md).

A transfer *locks* its volumes while it replaces them. Their tasks are evicted, and the replacements
get no node until the transfer has ended. They then start wherever the records say that the data is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_transferred_volume
from swarm.manager.core.volumes import records
from swarm.model.services.tasks import data_of
from swarm.model.transfers import is_in_place, locked_node_ids, used_node_ids
from swarm.model.volumes import is_folder


def transfers_of(view: View, name: str) -> Collection[api.Transfer]:
    """Return the stored transfers of volumes with this name, on any node."""
    return view.find(api.Transfer, by_transferred_volume, name)


def find_transfers(view: View, names: Iterable[str], node_id: str) -> list[api.Transfer]:
    """Return the transfers that use one of the node's volumes, or wait to."""
    found = {row.id: row for name in names for row in transfers_of(view, name)}
    return [row for row in found.values() if node_id in used_node_ids(row)]


def find_lock(view: View, names: Iterable[str], node_id: str) -> api.Transfer | None:
    """Return the transfer that keeps tasks off one of the node's volumes."""
    found = (row for name in names for row in transfers_of(view, name))
    return next((row for row in found if node_id in locked_node_ids(row)), None)


def lock_on(view: View, task: api.Task) -> api.Transfer | None:
    """Return the transfer for which an assigned task must stop."""
    return find_lock(view, data_of(task), task.node_id)


def may_return(view: View, names: Collection[str], node: api.Node) -> bool:
    """Return True if tasks on these volumes may start on the node, though it takes no new ones.

    A drain with `--move-volumes` has yet to take them along. Or a transfer has stopped them on a
    node that would have kept them running. Without this, a failed move would leave them down.
    """
    spec = node.spec
    if spec.drain.move_volumes:
        rows = (records.get_record(view, name, node.id) for name in names if not is_folder(name))
        return any(row and records.holds_data(row) and not row.abandoned for row in rows)
    is_paused = spec.availability == api.NODE_AVAILABILITY_PAUSE
    keeps_running = is_paused or (spec.HasField("drain") and not spec.drain.stop_stateful)
    return keeps_running and any(
        row.stops_tasks and row.node_id == node.id and (row.error or is_in_place(row))
        for name in names
        for row in transfers_of(view, name)
    )
