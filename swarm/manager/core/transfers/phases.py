"""Take a transfer from one phase to the next, once the steps of its phase have succeeded.

A restore or a move takes effect in one transaction, which ends the transfer and rewrites the volume
records. Until then the records name the old data, so after any failure the tasks start on it again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View, is_down
from swarm.manager.core.transfers import copies, outcomes, steps
from swarm.manager.core.transfers.obstacles import find_obstacle
from swarm.manager.core.transfers.turns import choose_manager, waits_for
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.groups import find_users
from swarm.manager.core.volumes.holds import transfers_of
from swarm.model.messages import copy_with
from swarm.model.transfers import find_result, has_ended, is_copy
from swarm.model.units import NS_PER_HOUR

_Phase = api.TransferPhase.ValueType
_FIRST_PHASES = (
    api.TRANSFER_PHASE_WAITING,
    api.TRANSFER_PHASE_PREPARING,
    api.TRANSFER_PHASE_COPYING,
)
_ALL_PHASES = (
    *_FIRST_PHASES,
    api.TRANSFER_PHASE_STOPPING,
    api.TRANSFER_PHASE_LAST_PASS,
    api.TRANSFER_PHASE_INSTALLING,
)
# The phases before a transfer ends.
_PHASES_BY_KIND: Mapping[int, Sequence[_Phase]] = {
    api.TRANSFER_KIND_BACKUP: _FIRST_PHASES,
    api.TRANSFER_KIND_RESTORE: (
        *_FIRST_PHASES,
        api.TRANSFER_PHASE_STOPPING,
        api.TRANSFER_PHASE_INSTALLING,
    ),
    api.TRANSFER_KIND_MOVE: _ALL_PHASES,
    api.TRANSFER_KIND_COPY: _ALL_PHASES,
}
# The old node keeps the folders of a move for at least this long.
KEEP_NS = 24 * NS_PER_HOUR
# Commands and notices read a transfer's result from its row, so the row stays for a while.
_HISTORY_NS = NS_PER_HOUR


def advance_transfer(ctx: PassContext, transfer_id: str) -> int | None:
    """Write the transfer's next change. Return when to look again, if only time must pass."""
    transfer = ctx.draft.get(api.Transfer, transfer_id)
    if transfer is None or ctx.draft.has_changed(transfer):
        return None
    with ctx.draft.group(("transfer", transfer_id)):
        if has_ended(transfer):
            return _clean_up(ctx, transfer)
        if error := _find_error(ctx, transfer):
            outcomes.record_failure(ctx.draft, transfer, error, ctx.now_ns)
        # Another transfer's end counts only once it is committed, but its start counts at once.
        elif not (waits_for(ctx.draft.base, transfer) or waits_for(ctx.draft, transfer)):
            _finish_phase(ctx, transfer)
    return None


def _find_error(ctx: PassContext, transfer: api.Transfer) -> str:
    if transfer.cancelled:
        return "A user has cancelled it."
    view = ctx.draft
    return find_obstacle(view, ctx.scheduler.nodes, transfer) or next(_failures(view, transfer), "")


def _failures(view: View, transfer: api.Transfer) -> Iterator[str]:
    for node_id, step in steps.steps_of(view, transfer):
        result = find_result(view.node(node_id), step.id)
        if result is not None and result.error:
            yield f"On {view.node_name(node_id)}: {result.error}"


def _collect_results(view: View, transfer: api.Transfer) -> list[api.StepResult] | None:
    """Return the results of the phase's steps, or None while one of them is missing."""
    awaited = [one for one in steps.steps_of(view, transfer) if not steps.is_standing(one[1])]
    reported = (find_result(view.node(node_id), step.id) for node_id, step in awaited)
    results = list(filter(None, reported))
    return results if len(results) == len(awaited) else None


def _finish_phase(ctx: PassContext, transfer: api.Transfer) -> None:
    draft = ctx.draft
    results = _collect_results(draft, transfer)
    if results is None:
        return
    later = [phase for phase in _PHASES_BY_KIND[transfer.kind] if phase > transfer.phase]
    if later:
        changed = copy_with(transfer, phase=later[0])
        changed.stops_tasks = changed.phase >= api.TRANSFER_PHASE_STOPPING
        if changed.phase == api.TRANSFER_PHASE_PREPARING and transfer.target_id:
            changed.manager_node_id = choose_manager(draft)
        draft.replace(changed)
    elif transfer.kind == api.TRANSFER_KIND_BACKUP:
        outcomes.record_backup(draft, transfer, results[0], ctx.now_ns)
    elif is_copy(transfer):
        outcomes.record_copy(draft, transfer, copies.stop_writers(ctx, transfer), ctx.now_ns)
    else:
        outcomes.record_new_place(draft, transfer, ctx.now_ns)


def _clean_up(ctx: PassContext, transfer: api.Transfer) -> int | None:
    """Retire and delete the folders that a move has left behind, and at last the row."""
    draft, phase = ctx.draft, transfer.phase
    if phase == api.TRANSFER_PHASE_DONE:
        if ctx.now_ns < transfer.ended_at_ns + _HISTORY_NS:
            return transfer.ended_at_ns + _HISTORY_NS
        draft.delete(api.TABLE_TRANSFER, transfer.id)
    elif warning := next(_failures(draft, transfer), ""):
        warning = outcomes.as_text(f"The old copy is left. {warning}")
        draft.replace(copy_with(transfer, phase=api.TRANSFER_PHASE_DONE, warning=warning))
    elif draft.node(transfer.node_id) is None or _is_new_copy_lost(draft, transfer):
        draft.replace(copy_with(transfer, phase=api.TRANSFER_PHASE_DONE))
    elif phase != api.TRANSFER_PHASE_KEEPING:
        if _collect_results(draft, transfer) is not None:
            draft.replace(copy_with(transfer, phase=phase + 1))
    elif ctx.now_ns < transfer.ended_at_ns + KEEP_NS:
        return transfer.ended_at_ns + KEEP_NS
    elif _does_new_copy_work(draft, transfer):
        draft.replace(copy_with(transfer, phase=api.TRANSFER_PHASE_DELETING))
    else:
        return ctx.now_ns + NS_PER_HOUR
    return None


def _is_new_copy_lost(view: View, move: api.Transfer) -> bool:
    """Return True if the old node may have the only copy of a volume, and must keep it."""
    for name in move.volumes:
        record = records.get_record(view, name, move.to_node_id)
        if record is None and not _has_moved_on(view, move, name):
            return True
        if record is not None and (record.abandoned or not record.created):
            return True
    return view.node(move.to_node_id) is None


def _has_moved_on(view: View, move: api.Transfer, name: str) -> bool:
    later = (row for row in transfers_of(view, name) if row.ended_at_ns >= move.ended_at_ns)
    moves = (row for row in later if row.kind == move.kind and not row.error)
    return any(row.node_id == move.to_node_id for row in moves)


def _does_new_copy_work(view: View, move: api.Transfer) -> bool:
    node = view.node(move.to_node_id) or api.Node()
    stayed = [name for name in move.volumes if records.get_record(view, name, node.id)]
    tasks = find_users(view, stayed, node.id)
    is_there = all(not is_down(node) and records.is_reported(node, name) for name in stayed)
    runs = all(task.status.state == api.TASK_STATE_RUNNING and not task.failures for task in tasks)
    return is_there and runs
