"""Take a transfer from one phase to the next, once the steps of its phase have succeeded.

A restore or a move takes effect in one transaction, which ends the transfer and rewrites the volume
records. Until then the records name the old data, so after any failure the tasks start on it again.
The transfers of one stack are a set, and any other transfer is a set by itself.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.slot import current_task, tasks_of
from swarm.manager.core.store import Draft, View, is_down
from swarm.manager.core.transfers import copies, outcomes, steps
from swarm.manager.core.transfers.backups import choose_series
from swarm.manager.core.transfers.common_pause import advance_barriers
from swarm.manager.core.transfers.concurrency_limits import (
    choose_manager,
    needs_preparing,
    parts_of,
    waits_for,
)
from swarm.manager.core.transfers.preconditions import find_unmet_precondition
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.groups import group_of
from swarm.manager.core.volumes.locks import transfers_of
from swarm.model.messages import copy_with
from swarm.model.services.tasks import slot_key_of
from swarm.model.transfers import (
    describe_transfer,
    find_result,
    has_ended,
    is_backup,
    is_copy,
    is_in_place,
    kept_id_of,
)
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
    api.TRANSFER_KIND_STATE_BACKUP: (api.TRANSFER_PHASE_WAITING, api.TRANSFER_PHASE_COPYING),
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


def advance_set(ctx: PassContext, set_id: str) -> int | None:
    """Write the next change of a set's parts. Return when to look again, if only time must pass."""
    draft = ctx.draft
    parts = parts_of(draft, set_id)
    if any(map(draft.has_changed, parts)):
        return None
    with draft.group(("transfer", set_id)):
        unended = [_note_damage(draft, part) for part in parts if not has_ended(part)]
        if not unended:
            return min(filter(None, [_clean_up(ctx, part) for part in parts]), default=None)
        if orphan := next((part for part in unended if _has_lost_manager(draft, part)), None):
            draft.replace(copy_with(orphan, manager_node_id=choose_manager(draft, orphan)))
        elif is_backup(unended[0]):
            return _advance_backups(ctx, unended)
        else:
            _advance_together(ctx, unended)
    return None


def _has_lost_manager(view: View, transfer: api.Transfer) -> bool:
    """Return True if another manager must open the repository, and one is free."""
    if transfer.phase != api.TRANSFER_PHASE_PREPARING or not needs_preparing(transfer):
        return False
    is_voter = any(member.node_id == transfer.manager_node_id for member in view.voters())
    is_lost = not is_voter or is_down(view.node(transfer.manager_node_id))
    return is_lost and bool(choose_manager(view, transfer))


def _advance_backups(ctx: PassContext, parts: Sequence[api.Transfer]) -> int | None:
    """Advance each part by itself, because one that fails must not end the others."""
    draft = ctx.draft
    for part in parts:
        if error := _find_error(ctx, part):
            outcomes.record_failure(draft, part, error, ctx.now_ns)
        elif _may_leave_phase(draft, part):
            _finish_phase(ctx, part)
    if not any(map(draft.has_changed, parts)):
        return advance_barriers(ctx, parts)
    if parts[0].set_id and all(map(has_ended, everyone := parts_of(draft, parts[0].set_id))):
        outcomes.record_stack_backup(draft, everyone)
    return None


def _advance_together(ctx: PassContext, parts: Sequence[api.Transfer]) -> None:
    """Advance the parts of a restore, a move or a copy. Either all take effect, or none."""
    draft = ctx.draft
    if parts[0].revert_reason:
        for part in parts:
            _finish_revert(ctx, part)
        return
    errors = ((part, _find_error(ctx, part)) for part in parts)
    if (failure := next((one for one in errors if one[1]), None)) is not None:
        _fail_together(ctx, parts, *failure)
    elif early := [part for part in parts if part.phase < api.TRANSFER_PHASE_COPYING]:
        for part in early:
            if _may_leave_phase(draft, part):
                _finish_phase(ctx, part)
    elif all(_may_leave_phase(draft, part) for part in parts):
        for part in parts:
            _finish_phase(ctx, part)


def _fail_together(
    ctx: PassContext, parts: Sequence[api.Transfer], failed: api.Transfer, error: str
) -> None:
    for part in parts:
        is_cause = part is failed or failed.cancelled
        reason = error if is_cause else f"The {describe_transfer(failed)} has failed. {error}"
        ending = copy_with(part, cancelled=failed.cancelled)
        # The node may have replaced its data already. The tasks stay stopped until it is back.
        if part.set_id and part.phase == api.TRANSFER_PHASE_INSTALLING:
            ctx.draft.replace(copy_with(ending, revert_reason=outcomes.as_text(reason)))
        else:
            outcomes.record_failure(ctx.draft, ending, reason, ctx.now_ns)


def _finish_revert(ctx: PassContext, part: api.Transfer) -> None:
    draft, node = ctx.draft, ctx.draft.node(part.to_node_id)
    failure = next(_failures(draft, part), "")
    # Only a node that has the data itself is worth waiting for.
    is_given_up = node is None or (is_down(node) and (part.cancelled or not is_in_place(part)))
    if not is_given_up and steps.collect_results(draft, part) is None:
        return
    error = part.revert_reason
    if (failure or is_given_up) and is_in_place(part):
        kept_id = kept_id_of(part.id, part.node_id)
        error = f"The old data may now be in the kept folder {kept_id}. {failure} {error}"
        part = copy_with(part, cancelled=False, warning=outcomes.as_text(error))
    outcomes.record_failure(draft, part, error, ctx.now_ns)


def _note_damage(view: View, transfer: api.Transfer) -> api.Transfer:
    """Return the row, with a note if a node reports that the previous backup is gone."""
    if is_backup(transfer) and any(one.is_last_missing for _, one in _results(view, transfer)):
        return copy_with(transfer, damage="The repository no longer had the previous backup.")
    return transfer


def _find_error(ctx: PassContext, transfer: api.Transfer) -> str:
    if transfer.cancelled:
        return "A user has cancelled it."
    view = ctx.draft
    unmet = find_unmet_precondition(view, ctx.scheduler.nodes, transfer)
    return unmet or next(_failures(view, transfer), "")


def _results(view: View, transfer: api.Transfer) -> Iterator[tuple[str, api.StepResult]]:
    for node_id, step in steps.steps_of(view, transfer):
        if (result := find_result(view.node(node_id), step.id)) is not None:
            yield node_id, result


def _failures(view: View, transfer: api.Transfer) -> Iterator[str]:
    for node_id, result in _results(view, transfer):
        if result.error:
            yield f"On {view.node_name(node_id)}: {result.error}"


def _may_leave_phase(draft: Draft, transfer: api.Transfer) -> bool:
    # Another transfer's end counts only once it is committed, but its start counts at once.
    return steps.collect_results(draft, transfer) is not None and not (
        waits_for(draft.base, transfer) or waits_for(draft, transfer)
    )


def _finish_phase(ctx: PassContext, transfer: api.Transfer) -> None:
    draft = ctx.draft
    later = [phase for phase in _PHASES_BY_KIND[transfer.kind] if phase > transfer.phase]
    if later:
        changed = copy_with(transfer, phase=later[0])
        changed.stops_tasks = changed.phase >= api.TRANSFER_PHASE_STOPPING
        if changed.phase == api.TRANSFER_PHASE_PREPARING and needs_preparing(transfer):
            changed.manager_node_id = choose_manager(draft, transfer)
        if transfer.phase == api.TRANSFER_PHASE_WAITING and is_backup(transfer):
            changed.backup.series = choose_series(draft, transfer)
        draft.replace(changed)
    elif is_backup(transfer):
        outcomes.record_backup(draft, transfer, next(_results(draft, transfer))[1], ctx.now_ns)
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
        if steps.collect_results(draft, transfer) is not None:
            draft.replace(copy_with(transfer, phase=phase + 1))
    elif ctx.now_ns < transfer.ended_at_ns + KEEP_NS:
        return transfer.ended_at_ns + KEEP_NS
    elif _does_new_copy_work(ctx, transfer):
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


def _does_new_copy_work(ctx: PassContext, move: api.Transfer) -> bool:
    view = ctx.draft
    node = view.node(move.to_node_id) or api.Node()
    stayed = [name for name in move.volumes if records.get_record(view, name, node.id)]
    is_there = all(not is_down(node) and records.is_reported(node, name) for name in stayed)
    # The node's live tasks wouldn't show a replica that has failed for good, or that has no node.
    replicas = group_of(view, stayed, node.id).replicas
    keys = (slot_key_of(one.service.id, one.slot, node.id) for one in replicas)
    tasks = filter(None, (current_task(ctx, tasks_of(ctx, key)) for key in keys))
    good_states = (api.TASK_STATE_RUNNING, api.TASK_STATE_COMPLETE)
    return is_there and all(one.status.state in good_states and not one.failures for one in tasks)
