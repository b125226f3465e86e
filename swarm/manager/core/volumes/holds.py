"""What a restore or a move means for the tasks on its volumes (decision 60).

A transfer *holds* its volumes while it replaces them. Their tasks are evicted, and the replacements
get no node until the transfer has ended. They then start wherever the records say that the data is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_transferred_volume
from swarm.manager.core.volumes import records
from swarm.model.tasks import data_of
from swarm.model.transfers import held_node_ids, used_node_ids
from swarm.model.volumes import is_folder


def transfers_of(view: View, name: str) -> Collection[api.Transfer]:
    """Return the stored transfers of volumes with this name, on any node."""
    return view.find(api.Transfer, by_transferred_volume, name)


def find_transfers(view: View, names: Iterable[str], node_id: str) -> list[api.Transfer]:
    """Return the transfers that use one of the node's volumes, or wait to."""
    found = {row.id: row for name in names for row in transfers_of(view, name)}
    return [row for row in found.values() if node_id in used_node_ids(row)]


def find_hold(view: View, names: Iterable[str], node_id: str) -> api.Transfer | None:
    """Return the transfer that keeps tasks off one of the node's volumes."""
    found = (row for name in names for row in transfers_of(view, name))
    return next((row for row in found if node_id in held_node_ids(row)), None)


def hold_on(view: View, task: api.Task) -> api.Transfer | None:
    """Return the transfer for which an assigned task must stop."""
    return find_hold(view, data_of(task), task.node_id)


def awaits_move(view: View, names: Iterable[str], node: api.Node) -> bool:
    """Return True if the node's drain will take one of the volumes along.

    Until then their tasks stay on the node. They also start there, as after a move that has failed.
    """
    if not node.spec.drain.move_volumes:
        return False
    rows = (records.get_record(view, name, node.id) for name in names if not is_folder(name))
    return any(row is not None and records.holds_data(row) and not row.abandoned for row in rows)
