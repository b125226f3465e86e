"""Track which transfers, backups, expiries and drains need a decision, and when."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import RowKey, StoreChange, StoreObject, View
from swarm.manager.core.store.kinds import (
    by_involved_node,
    by_owner,
    by_phase,
    by_repository,
    by_set,
    by_writing_service,
)
from swarm.manager.core.transfers import backups, drains, expiry, phases
from swarm.manager.core.volumes.groups import data_of_service
from swarm.manager.core.volumes.locks import transfers_of
from swarm.manager.core.volumes.policy import is_reconfigured
from swarm.manager.core.volumes.records import record_id
from swarm.model.time.timers import Wakeups
from swarm.model.transfers import is_backup, is_running

# Groups and cron expressions are slow to work out, and many backups are due at the same time.
_DECISIONS_PER_PASS = 20


class TransferQueue(Controller):
    """Its items are sets of transfers, volume records, backup targets and draining nodes.

    A record may expire or need a backup, and a target may need one of the cluster's state. The
    timers follow the wall clock.
    """

    def __init__(self) -> None:
        # Transfers come first, because their tasks may be stopped.
        self._dirty_transfers: dict[RowKey, None] = {}
        self._dirty: dict[RowKey, None] = {}
        # Targets come last, because the cluster's state is backed up after the volumes.
        self._dirty_targets: dict[RowKey, None] = {}
        self._timers = Wakeups[RowKey, int]()

    def start(self, view: View) -> None:
        self._mark_transfers(view.rows(api.Transfer))
        self._mark_targets(view)
        rows = view.rows(api.VolumeRecord)
        self._mark_records(r for r in rows if r.service_id and view.service(r.service_id) is None)

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        if isinstance(row, api.Service):
            self._track_service(row, view)
        elif isinstance(row, api.Node):
            self._track_node(row.id, view)

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        match row := change.row:
            case api.Transfer():
                self._track_transfer(row, view)
            case api.VolumeRecord():
                self._mark_records([row])
                self._mark_transfers(transfers_of(view, row.name))
                self._track_node(row.node_id, view)
            case api.Service():
                self._track_service(row, view)
                for owner in (row.id, row.name) if None in (change.old, change.new) else ():
                    self._mark_records(view.find(api.VolumeRecord, by_owner, owner))
            case api.Task() if row.volumes or row.status.data:
                self._track_node(row.node_id, view)
            case api.Node():
                self._track_node(row.id, view)
                keys = expiry.answered_record_ids(row)
                self._mark_records(filter(None, (view.get(api.VolumeRecord, key) for key in keys)))
                if row.role == api.NODE_ROLE_MANAGER:
                    self._mark_waiting(view)
            case api.Member():
                self._mark_waiting(view)
            case api.BackupTarget():
                self._mark_transfers(t for t in view.rows(api.Transfer) if t.target_id == row.id)
                self._mark_targets(view)
                self._mark_records(view.rows(api.VolumeRecord) if is_reconfigured(change) else ())
            case _:
                pass

    def retry_row(self, row: StoreObject, view: View) -> None:
        if isinstance(row, api.Transfer):
            self._track_transfer(row, view)
        elif isinstance(row, api.VolumeRecord):
            self._mark_records([row])
        elif isinstance(row, api.BackupTarget):
            self._mark_targets(view)

    def _track_transfer(self, transfer: api.Transfer, view: View) -> None:
        self._mark_transfers([transfer])
        for node_id in filter(None, [transfer.node_id, transfer.to_node_id]):
            self._track_node(node_id, view)
            keys = (record_id(name, node_id) for name in transfer.volumes)
            self._dirty |= {(api.TABLE_VOLUME_RECORD, key): None for key in keys}
        for key in by_repository(transfer):
            self._mark_transfers(filter(is_running, view.find(api.Transfer, by_repository, key)))
        if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
            self._mark_targets(view)
        if transfer.target_id and transfer.phase > api.TRANSFER_PHASE_PREPARING:
            self._mark_waiting(view)  # A manager or the repository may be free now.

    def clock_stepped(self) -> None:
        self._mark_items(self._timers)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        has_work = self._dirty_transfers or self._dirty or self._dirty_targets
        return ctx.now if has_work else ctx.to_monotonic(self._timers.earliest())

    def run_pass(self, ctx: PassContext) -> None:
        self._mark_items(self._timers.pop_due(ctx.now_ns))
        queues = (self._dirty_transfers, self._dirty, self._dirty_targets)
        groups_by_stack: backups.GroupsByStack = {}
        for item in list(islice(chain(*queues), _DECISIONS_PER_PASS)):
            for queue in queues:
                queue.pop(item, None)
            if not ctx.quarantine.contains(*item):
                with ctx.quarantine.guard(*item):
                    self._timers.set(item, _decide_on(ctx, item, groups_by_stack))

    def _track_service(self, service: api.Service, view: View) -> None:
        self._mark_records(view.find(api.VolumeRecord, by_writing_service, service.name))
        self._mark_records(data_of_service(view, service))

    def _mark_targets(self, view: View) -> None:
        self._mark_items((api.TABLE_BACKUP_TARGET, row.id) for row in view.rows(api.BackupTarget))

    def _mark_items(self, items: Iterable[RowKey]) -> None:
        for item in items:
            is_target = item[0] == api.TABLE_BACKUP_TARGET
            (self._dirty_targets if is_target else self._dirty)[item] = None

    def _mark_records(self, rows: Iterable[api.VolumeRecord]) -> None:
        self._dirty |= {(api.TABLE_VOLUME_RECORD, row.id): None for row in rows}

    def _track_node(self, node_id: str, view: View) -> None:
        self._mark_transfers(view.find(api.Transfer, by_involved_node, node_id))
        if (node := view.node(node_id)) is not None and node.spec.drain.move_volumes:
            self._dirty[api.TABLE_NODE, node_id] = None

    def _mark_waiting(self, view: View) -> None:
        for phase in (api.TRANSFER_PHASE_WAITING, api.TRANSFER_PHASE_PREPARING):
            self._mark_transfers(view.find(api.Transfer, by_phase, phase))

    def _mark_transfers(self, transfers: Iterable[api.Transfer]) -> None:
        # Users wait for restores and moves, so these start before the backups do.
        for row in sorted(transfers, key=is_backup):
            self._dirty_transfers[api.TABLE_TRANSFER, *by_set(row)] = None


def _decide_on(
    ctx: PassContext, item: RowKey, groups_by_stack: backups.GroupsByStack
) -> int | None:
    table, key = item
    if table == api.TABLE_TRANSFER:
        return phases.advance_set(ctx, key)
    if table == api.TABLE_BACKUP_TARGET:
        return backups.start_state_backup_if_due(ctx, key)
    if table == api.TABLE_NODE:
        return drains.move_next_group(ctx, key)
    return expiry.advance_expiry(ctx, key) or backups.start_if_due(ctx, key, groups_by_stack)
