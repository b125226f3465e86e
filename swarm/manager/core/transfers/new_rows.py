"""Build the row of a transfer that makes a dataset's next generation."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.datasets import snapshots, standbys
from swarm.manager.core.datasets.generations import find_reported
from swarm.manager.core.scheduler.destinations import dataset_of, wants_pool
from swarm.manager.core.scheduler.nodes import NodeSet
from swarm.manager.core.store import View
from swarm.manager.core.transfers import imports
from swarm.model.messages import copy_with
from swarm.model.transfers import is_move
from swarm.model.volumes import is_folder


def new_transfer(
    kind: api.TransferKind.ValueType, dataset: api.Dataset, key: str, next_id: str
) -> api.Transfer:
    """Return the row of a transfer that builds a generation, still without its destination."""
    row = api.Transfer(id=key, kind=kind, dataset_id=dataset.id, owner=dataset.owner)
    row.node_id, row.generation_id, row.next_id = dataset.node_id, dataset.generation.id, next_id
    if is_move(row):
        names = (volume.name for volume in dataset.volumes if not is_folder(volume.name))
        row.volumes.extend(api.DatasetVolume(name=name) for name in names)
    return row


def new_failover(dataset: api.Dataset, key: str, next_id: str) -> api.Transfer:
    """Return the row of a failover. It waits for no other transfer, and has only one phase.

    It stops no task, because the node may return in time. The lease silences the tasks instead.
    """
    row = new_transfer(api.TRANSFER_KIND_FAILOVER, dataset, key, next_id)
    row.to_node_id, row.phase = dataset.standby_node_id, api.TRANSFER_PHASE_TAKEOVER
    row.replaces_silent = row.to_pool = True
    return row


def goes_to_pool(view: View, nodes: NodeSet, transfer: api.Transfer) -> bool:
    """Return the value of `to_pool`. The transfer must have its destination."""
    if transfer.backup.is_snapshot:
        return True
    is_import = transfer.kind == api.TRANSFER_KIND_IMPORT
    dataset = imports.choose_dataset(view, transfer) if is_import else dataset_of(view, transfer)
    if transfer.kind == api.TRANSFER_KIND_RETURN:
        source = find_reported(view, transfer.to_node_id, transfer.sources[0]) or dataset
        return source.generation.is_in_pool
    is_in_pool = dataset.generation.is_in_pool
    # The volumes that are taken over would otherwise be copied while the tasks wait.
    if not transfer.to_node_id or (
        transfer.to_node_id == dataset.node_id and not is_move(transfer)
    ):
        return is_in_pool
    there = copy_with(dataset, node_id=transfer.to_node_id)
    if is_in_pool and transfer.to_node_id != dataset.node_id:
        return not standbys.why_no_standby(view, there) or snapshots.asks_for_pool(view, there)
    return wants_pool(view, nodes, there)
