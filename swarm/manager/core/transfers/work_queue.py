"""Track which transfers, backups and drains need a decision, and when."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice
from math import inf

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.datasets.generations import transfers_of
from swarm.manager.core.datasets.policy import is_reconfigured
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import RowKey, StoreChange, StoreObject, View, is_down
from swarm.manager.core.store.kinds import by_involved_node, by_phase, by_repository
from swarm.manager.core.transfers import backups, drains, phases
from swarm.model.stacks.stacks import project_of
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.timers import Wakeups
from swarm.model.transfers import is_backup, is_running

# Cron expressions are slow to work out, and many backups are due at the same time.
_DECISIONS_PER_PASS = 20
# A node may have returned while there was no leader. It needs this long to reach a new one.
RECONNECT_S = 15.0
_STOPPING = api.TRANSFER_PHASE_STOPPING
_DECISION_BY_TABLE = {
    api.TABLE_TRANSFER: phases.advance_transfer,
    api.TABLE_NODE: drains.move_next_dataset,
    api.TABLE_DATASET: backups.start_if_due,
    api.TABLE_BACKUP_TARGET: backups.start_state_backup_if_due,
}


class TransferQueue(Controller):
    """Its items are transfers, draining nodes, datasets and targets, and come in that order.

    A transfer's tasks may be stopped. The cluster's state is backed up after the datasets. The
    timers follow the wall clock.
    """

    def __init__(self) -> None:
        self._dirty_by_table = {table: dict[RowKey, None]() for table in _DECISION_BY_TABLE}
        self._timers = Wakeups[RowKey, int]()
        self._leads_since = inf

    def start(self, view: View) -> None:
        self._mark_transfers(view.rows(api.Transfer))
        self._mark_rows(api.TABLE_BACKUP_TARGET, view.rows(api.BackupTarget))
        self._mark_rows(api.TABLE_DATASET, view.rows(api.Dataset))

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        if isinstance(row, api.Node):
            self._track_node(row.id, view)

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        match row := change.row:
            case api.Transfer() | api.Dataset():
                self.retry_row(row, view)
            case api.Release():
                for dataset in rows.of_owner(view, row.stack):
                    self._mark_transfers(transfers_of(view, dataset.id))
            case api.Service():
                self._mark_rows(api.TABLE_DATASET, rows.of_service(view, row))
                if row.HasField("quarantine"):  # Its tasks will never stop.
                    self._mark_transfers(view.find(api.Transfer, by_phase, _STOPPING))
            case api.ServiceRevision():
                self._mark_rows(api.TABLE_DATASET, rows.of_owner(view, project_of(row.spec)))
            case api.Task() if row.volumes or row.status.data:
                self._track_node(row.node_id, view)
            case api.Node():
                self._track_node(row.id, view)
                for dataset in standbys.on_standby(view, row.id):
                    self._track_node(dataset.node_id, view)
                if any(member.node_id == row.id for member in view.voters()):
                    self._mark_waiting(view)
            case api.Member():
                self._mark_waiting(view)
            case api.BackupTarget():
                self._mark_transfers(t for t in view.rows(api.Transfer) if t.target_id == row.id)
                self._mark_rows(api.TABLE_BACKUP_TARGET, view.rows(api.BackupTarget))
                if is_reconfigured(change):
                    self._mark_rows(api.TABLE_DATASET, view.rows(api.Dataset))
            case _:
                pass

    def retry_row(self, row: StoreObject, view: View) -> None:
        if isinstance(row, api.Transfer):
            self._track_transfer(row, view)
        elif isinstance(row, api.Dataset):
            self._mark_rows(api.TABLE_DATASET, [row])
            self._mark_transfers(transfers_of(view, row.id))
            self._track_node(row.node_id, view)
        elif isinstance(row, api.BackupTarget):
            self._mark_rows(api.TABLE_BACKUP_TARGET, view.rows(api.BackupTarget))

    def _track_transfer(self, transfer: api.Transfer, view: View) -> None:
        self._mark_transfers([transfer, *transfers_of(view, transfer.dataset_id)])
        self._mark_items((api.TABLE_TRANSFER, key) for key in transfer.rollback.transfer_ids)
        self._mark_items([(api.TABLE_DATASET, transfer.dataset_id)])
        for node_id in filter(None, [transfer.node_id, transfer.to_node_id]):
            self._track_node(node_id, view)
        for key in by_repository(transfer):
            self._mark_transfers(filter(is_running, view.find(api.Transfer, by_repository, key)))
        if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
            self._mark_rows(api.TABLE_BACKUP_TARGET, view.rows(api.BackupTarget))
        if transfer.target_id and transfer.phase > api.TRANSFER_PHASE_PREPARING:
            self._mark_waiting(view)  # A manager or the repository may be free now.

    def clock_stepped(self) -> None:
        self._mark_items(self._timers)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        has_work = any(self._dirty_by_table.values())
        return ctx.now if has_work else ctx.to_monotonic(self._timers.earliest())

    def run_pass(self, ctx: PassContext) -> None:
        self._mark_items(self._timers.pop_due(ctx.now_ns))
        self._leads_since = min(self._leads_since, ctx.now)
        early_ns = int((self._leads_since + RECONNECT_S - ctx.now) * NS_PER_SECOND)
        for item in list(islice(chain(*self._dirty_by_table.values()), _DECISIONS_PER_PASS)):
            table, key = item
            del self._dirty_by_table[table][item]
            if early_ns > 0 and _gives_up_node(ctx.draft, item):
                self._timers.set(item, ctx.now_ns + early_ns)
            elif not ctx.quarantine.contains(table, key):
                with ctx.quarantine.guard(table, key):
                    self._timers.set(item, _DECISION_BY_TABLE[table](ctx, key))

    def _track_node(self, node_id: str, view: View) -> None:
        self._mark_transfers(view.find(api.Transfer, by_involved_node, node_id))
        if (node := view.node(node_id)) is not None and drains.is_leaving(node):
            self._mark_rows(api.TABLE_NODE, [node])

    def _mark_waiting(self, view: View) -> None:
        for phase in (api.TRANSFER_PHASE_WAITING, api.TRANSFER_PHASE_PREPARING):
            self._mark_transfers(view.find(api.Transfer, by_phase, phase))

    def _mark_transfers(self, transfers: Iterable[api.Transfer]) -> None:
        # Users wait for restores and moves, so these start before the backups do.
        self._mark_rows(api.TABLE_TRANSFER, sorted(transfers, key=is_backup))

    def _mark_rows(self, table: api.Table.ValueType, found: Iterable[StoreObject]) -> None:
        self._mark_items((table, row.id) for row in found)

    def _mark_items(self, items: Iterable[RowKey]) -> None:
        for item in items:
            self._dirty_by_table[item[0]][item] = None


def _gives_up_node(view: View, item: RowKey) -> bool:
    """Return True for the leader's own failover, while its old node is down."""
    row = view.get(api.Transfer, item[1]) if item[0] == api.TABLE_TRANSFER else None
    return row is not None and bool(row.lease_id) and is_down(view.node(row.node_id))
