"""Take a transfer from one phase to the next, once the steps of its phase have succeeded.

A new generation takes effect in one transaction, which also ends the transfer. Until then the
dataset names the old one, so after any failure the tasks start on that again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.datasets import standbys
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import Draft, View, is_down
from swarm.manager.core.transfers import backups, outcomes, steps
from swarm.manager.core.transfers.concurrency_limits import (
    choose_manager,
    needs_preparing,
    waits_for,
)
from swarm.manager.core.transfers.preconditions import find_unmet_precondition
from swarm.model.cluster.features import DIRECT_DOWNLOAD_LEVEL, level_of_cluster
from swarm.model.messages import copy_with
from swarm.model.time.durations import NS_PER_HOUR
from swarm.model.transfers import find_result, has_ended, is_backup, moves_by_copy

_PREPARING, _COPYING = api.TRANSFER_PHASE_PREPARING, api.TRANSFER_PHASE_COPYING
_STOPPING, _LAST_PASS = api.TRANSFER_PHASE_STOPPING, api.TRANSFER_PHASE_LAST_PASS
_TAKEOVER = api.TRANSFER_PHASE_TAKEOVER
# The phases between WAITING and DONE.
_PHASES_BY_KIND: Mapping[int, Sequence[api.TransferPhase.ValueType]] = {
    api.TRANSFER_KIND_BACKUP: (_PREPARING, _COPYING),
    api.TRANSFER_KIND_STATE_BACKUP: (_COPYING,),
    api.TRANSFER_KIND_RESTORE: (_PREPARING, _COPYING, _STOPPING),
    api.TRANSFER_KIND_MOVE: (_PREPARING, _COPYING, _STOPPING, _LAST_PASS),
    api.TRANSFER_KIND_IMPORT: (_COPYING, _STOPPING, _LAST_PASS),
    api.TRANSFER_KIND_RETURN: (_COPYING, _STOPPING),
    api.TRANSFER_KIND_RESET: (_COPYING, _STOPPING),
    api.TRANSFER_KIND_FAILOVER: (_TAKEOVER,),
}
# Commands and notices read a transfer's result from its row, so the row stays for a while.
_HISTORY_NS = NS_PER_HOUR


def advance_transfer(ctx: PassContext, key: str) -> int | None:
    """Write the next change of a transfer. Return when to look again, if only time must pass."""
    draft = ctx.draft
    transfer = draft.get(api.Transfer, key)
    if transfer is None or draft.has_changed(transfer):
        return None
    if has_ended(transfer):
        if ctx.now_ns < transfer.ended_at_ns + _HISTORY_NS:
            return transfer.ended_at_ns + _HISTORY_NS
        if standbys.is_declined(draft, transfer):
            return ctx.now_ns + _HISTORY_NS  # Without the row, another failover would start.
        draft.delete(api.TABLE_TRANSFER, key)
        return None
    transfer = _note_damage(draft, transfer)
    with draft.group(("transfer", key)):
        if _has_lost_manager(draft, transfer):
            draft.replace(copy_with(transfer, manager_node_id=choose_manager(draft, transfer)))
        elif error := _find_error(ctx, transfer):
            outcomes.record_failure(draft, transfer, error, ctx.now_ns)
        elif _may_leave_phase(draft, transfer):
            _finish_phase(ctx, transfer)
    return None


def is_ready_to_end(ctx: PassContext, transfer: api.Transfer) -> bool:
    """Return True if the tasks of a committed transfer have stopped, and it may take effect."""
    is_stopping = transfer.phase == _STOPPING and not ctx.draft.has_changed(transfer)
    return is_stopping and _may_leave_phase(ctx.draft, transfer) and not _find_error(ctx, transfer)


def _has_lost_manager(view: View, transfer: api.Transfer) -> bool:
    """Return True if another manager must open the repository, and one is free."""
    if transfer.phase != _PREPARING or not needs_preparing(transfer):
        return False
    is_voter = any(member.node_id == transfer.manager_node_id for member in view.voters())
    is_lost = not is_voter or is_down(view.node(transfer.manager_node_id))
    return is_lost and bool(choose_manager(view, transfer))


def _note_damage(view: View, transfer: api.Transfer) -> api.Transfer:
    """Return the row, with a note if a node reports that the previous backup is gone."""
    if is_backup(transfer) and any(one.is_last_missing for _, one in _results(view, transfer)):
        return copy_with(transfer, damage="The repository no longer had the previous backup.")
    return transfer


def _find_error(ctx: PassContext, transfer: api.Transfer) -> str:
    if transfer.cancelled:
        return "A user has cancelled it."
    view = ctx.draft
    failed = ((node_id, one.error) for node_id, one in _results(view, transfer) if one.error)
    failures = (f"On {view.node_name(node_id)}: {error}" for node_id, error in failed)
    return find_unmet_precondition(view, ctx.scheduler.nodes, transfer) or next(failures, "")


def _results(view: View, transfer: api.Transfer) -> Iterator[tuple[str, api.StepResult]]:
    for node_id, step in steps.steps_of(view, transfer):
        if (result := find_result(view.node(node_id), step.id)) is not None:
            yield node_id, result


def _may_leave_phase(draft: Draft, transfer: api.Transfer) -> bool:
    # Another transfer's end counts only once it is committed, but its start counts at once.
    return steps.has_results(draft, transfer) and not (
        waits_for(draft.base, transfer) or waits_for(draft, transfer)
    )


def _is_source_ready(view: View, restore: api.Transfer) -> bool:
    """Return True if the restore's node can read its snapshot or backup without preparation."""
    if restore.backup.is_snapshot:
        return not restore.target_node_id
    # An older node takes a swapped repository for a wrong password, and gives harmful advice.
    reports_swap = level_of_cluster(view.cluster()) >= DIRECT_DOWNLOAD_LEVEL
    return reports_swap and steps.must_have_key(view, restore)


def _finish_phase(ctx: PassContext, transfer: api.Transfer) -> None:
    draft = ctx.draft
    dataset, phases = dataset_of(draft, transfer), _PHASES_BY_KIND[transfer.kind]
    if transfer.kind == api.TRANSFER_KIND_RESTORE and _is_source_ready(draft, transfer):
        phases = (_COPYING, _STOPPING)
    is_by_copy = moves_by_copy(transfer, dataset)
    later = [one for one in (*phases, *[_TAKEOVER] * is_by_copy) if one > transfer.phase]
    if later:
        changed = copy_with(transfer, phase=later[0], stops_tasks=later[0] >= _STOPPING)
        if transfer.phase == api.TRANSFER_PHASE_WAITING and is_backup(transfer):
            backups.fill_in_backup(draft, changed)
        if transfer.phase == _PREPARING and is_backup(transfer):
            outcomes.note_repository(changed, next(_results(draft, transfer))[1])
        if changed.phase == _PREPARING and needs_preparing(transfer):
            changed.manager_node_id = choose_manager(draft, transfer)
        if is_by_copy and later[0] == _COPYING and dataset.standby_node_id != transfer.to_node_id:
            standbys.set_standby(dataset := copy_with(dataset), transfer.to_node_id)
            draft.replace(dataset)
        draft.replace(changed)
    elif is_backup(transfer):
        outcomes.record_backup(draft, transfer, next(_results(draft, transfer))[1], ctx.now_ns)
    elif not transfer.HasField("rollback"):  # The leader ends those together with their release.
        copied_at_ns = max((one.copied_at_ns for _, one in _results(draft, transfer)), default=0)
        outcomes.record_generation(ctx, transfer, copied_at_ns)
