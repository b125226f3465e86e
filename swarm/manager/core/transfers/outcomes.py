"""End a transfer, and write its result into the volume records in the same transaction."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.store import Draft, View
from swarm.manager.core.store.kinds import by_set
from swarm.manager.core.volumes import anonymous, records
from swarm.manager.core.volumes.coverage import target_of_last
from swarm.model.limits import TRANSFER_ERROR_MAX
from swarm.model.messages import copy_with
from swarm.model.transfers import describe_transfer, is_backup, is_copy, is_in_place, kept_id_of
from swarm.model.units import blank_unprintable, ellipsis

_BACKUP_ID_LENGTH = 64

_StatusRow = api.VolumeRecord | api.BackupTarget


def as_text(text: str) -> str:
    """Shorten a text that a node has written, so that it can't control a user's terminal."""
    return ellipsis(blank_unprintable(text), TRANSFER_ERROR_MAX)


def record_failure(draft: Draft, transfer: api.Transfer, error: str, now_ns: int) -> None:
    error = as_text(error)
    draft.replace(_ended(transfer, now_ns, error=error))
    for status in _edit_statuses(draft, transfer) if is_backup(transfer) else ():
        status.attempted_at_ns = now_ns
        if not status.HasField("last"):
            # The attempt may have left a snapshot, which must not be taken for lost data.
            status.first_at_ns = status.first_at_ns or transfer.meta.created_at_ns
        if not transfer.cancelled:
            status.error = error
        if transfer.damage:
            status.damage, status.is_missing = transfer.damage, True
    may_be_installed = transfer.cancelled and transfer.phase == api.TRANSFER_PHASE_INSTALLING
    if is_copy(transfer) and may_be_installed and (node := draft.node(transfer.node_id)):
        # The tasks return to the original, so no service may start on this copy later.
        outdated = records.new_record(transfer.volumes[1], node)
        _put_record(draft, copy_with(outdated, adopted=True, abandoned=True, created=True))


def record_backup(
    draft: Draft, transfer: api.Transfer, result: api.StepResult, now_ns: int
) -> None:
    warning, damage = as_text(result.warning), as_text(result.damage or transfer.damage)
    ended = _ended(transfer, now_ns, paused_ns=result.paused_ns)
    ended.warning = " ".join(filter(None, (damage, warning)))
    backup = ended.backup
    backup.id = as_text(result.backup.id[:_BACKUP_ID_LENGTH])
    backup.size_bytes = result.backup.size_bytes
    # The node's clock may be wrong.
    backup.taken_at_ns = min(max(result.backup.taken_at_ns, transfer.meta.created_at_ns), now_ns)
    backup.volumes[:] = transfer.volumes
    backup.hostname = draft.node_name(transfer.node_id)
    if transfer.set_id:
        backup.part.is_together = result.backup.part.is_together
    draft.replace(ended)
    for status in _edit_statuses(draft, transfer):
        if not status.series:  # The volume is new, or was restored.
            first_at_ns = status.first_at_ns or backup.taken_at_ns
            status.first_at_ns = 0 if status.HasField("last") else first_at_ns
        _set_last(draft, status, ended)
        status.series, status.incarnation = backup.series, draft.incarnation
        status.attempted_at_ns, status.error, status.warning = now_ns, "", warning
        # While there is damage, each check reads all data.
        status.damage = damage or ("" if result.checked else status.damage)
        if result.checked:
            status.checked_at_ns = now_ns


def record_stack_backup(draft: Draft, parts: Sequence[api.Transfer]) -> None:
    """Record whether a set is whole, once all of its parts have ended."""
    made = [part for part in parts if not part.error]
    lacking = [part for part in parts if part.error or not part.backup.part.is_together]
    if not lacking:
        for part in parts:
            for status in _edit_statuses(draft, part):
                status.whole_set_id = part.set_id
    elif made and not any(part.cancelled for part in parts):
        stack, cause = parts[0].stack, lacking[0]
        text = (
            f"The backup of stack {stack} is incomplete, because the {describe_transfer(cause)} "
            f"{'has failed' if cause.error else 'has missed the common pause'}. Make another with "
            f"`swarmctl stack backup {stack}`."
        )
        for status in _edit_statuses(draft, made[0]):
            status.warning = as_text(f"{text} {status.warning}".strip())


def list_status_rows(view: View, backup: api.Transfer) -> list[_StatusRow]:
    """Return the rows that hold the status of what is being backed up."""
    if backup.kind == api.TRANSFER_KIND_STATE_BACKUP:
        return list(filter(None, [view.get(api.BackupTarget, backup.target_id)]))
    rows = (records.get_record(view, name, backup.node_id) for name in backup.volumes)
    return list(filter(None, rows))


def status_in(row: _StatusRow) -> api.BackupStatus:
    return row.state_backup if isinstance(row, api.BackupTarget) else row.backup


def _edit_statuses(draft: Draft, backup: api.Transfer) -> Iterator[api.BackupStatus]:
    """Yield each status of a backup's data, and write it back once the caller has changed it."""
    for row in map(copy_with, list_status_rows(draft, backup)):
        yield status_in(row)
        draft.replace(row)


def _set_last(view: View, status: api.BackupStatus, transfer: api.Transfer) -> None:
    target = view.get(api.BackupTarget, transfer.target_id) or api.BackupTarget()
    status.target_id, status.target_name = target.id, target.name
    status.repository, status.is_missing = transfer.repository, False
    status.last.CopyFrom(transfer.backup)


def record_new_place(draft: Draft, transfer: api.Transfer, now_ns: int) -> None:
    """Make the installed volumes the ones that tasks use."""
    node = draft.node(transfer.to_node_id)
    assert node is not None, "a transfer fails if its destination is removed"
    is_move = transfer.kind == api.TRANSFER_KIND_MOVE
    ended = _ended(transfer, now_ns)
    draft.replace(copy_with(ended, phase=api.TRANSFER_PHASE_RETIRING) if is_move else ended)
    for name in transfer.volumes:
        old = records.get_record(draft, name, transfer.node_id)
        new = _succeed_record(draft, old, name, node)
        if not is_move:
            _record_restore(draft, transfer, new, now_ns)
        _put_record(draft, new)
        if old is None or old.id == new.id:
            continue
        if is_move:
            draft.delete(api.TABLE_VOLUME_RECORD, old.id)
        else:  # Its node may return, with data that is newer than the backup.
            draft.replace(copy_with(old, abandoned=True))


def _record_restore(
    view: View, restore: api.Transfer, record: api.VolumeRecord, now_ns: int
) -> None:
    """Begin a new series, so that the restored data expires no backup of what it replaces."""
    status, backup = record.backup, restore.backup
    if record.lineage:
        record.written_at_ns = backup.taken_at_ns
    for field in ("series", "attempted_at_ns", "planned_at_ns", "error", "warning"):
        status.ClearField(field)
    # If the latest backup is of data that had started empty, a restore must still ask.
    if backup.taken_at_ns >= status.first_at_ns:
        status.first_at_ns = 0
    is_newer = target_of_last(view, status) is None or backup.taken_at_ns > status.last.taken_at_ns
    if backup.id and is_newer and record.name in restore.sources:
        _set_last(view, status, restore)
        status.first_at_ns = 0
        status.whole_set_id = backup.part.set_id if restore.set_id else status.whole_set_id
    if restore.set_id:
        record.restored.set_id, record.restored.at_ns = restore.set_id, now_ns
        parts = view.find(api.Transfer, by_set, restore.set_id)
        record.restored.volume_count = sum(len(part.volumes) for part in parts)
        if is_in_place(restore) and records.get_record(view, record.name, record.node_id):
            record.restored.kept_id = kept_id_of(restore.id, record.node_id)


def record_copy(draft: Draft, transfer: api.Transfer, stopped_ids: list[str], now_ns: int) -> None:
    """Record the new volume, and that its data is as new as the original's."""
    node = draft.node(transfer.node_id)
    assert node is not None, "a transfer fails if its node is removed"
    ended = _ended(transfer, now_ns)
    ended.writer_ids[:] = stopped_ids
    draft.replace(ended)
    source, name = transfer.volumes
    stored = records.get_record(draft, source, node.id)
    old = stored or records.new_record(source, node)
    if not old.lineage:
        old = copy_with(old, lineage=old.id, written_at_ns=now_ns)
    if stored is not None:
        draft.replace(old)
    new = copy_with(records.new_record(name, node), adopted=True, created=True)
    new.lineage, new.written_at_ns = old.lineage, old.written_at_ns
    for writer in old.writers:
        new.writers.add(service_name=writer.service_name, slot=writer.slot)
    _put_record(draft, new)


def _put_record(draft: Draft, record: api.VolumeRecord) -> None:
    present = draft.get(api.VolumeRecord, record.id)
    (draft.create if present is None else draft.replace)(record)


def _succeed_record(
    draft: Draft, old: api.VolumeRecord | None, name: str, node: api.Node
) -> api.VolumeRecord:
    """Return the record of an installed volume. It inherits the writers of the one it replaces."""
    new = records.new_record(name, node)
    anonymous.copy_owner(draft, new)
    if old is not None:
        new.adopted, new.lineage, new.written_at_ns = old.adopted, old.lineage, old.written_at_ns
        new.stack = new.stack or old.stack
        new.backup.CopyFrom(old.backup)
        new.writers.extend(copy_with(writer, only_task_id="") for writer in old.writers)
    new.created = True
    new.adopted |= not new.writers
    return new


def _ended(transfer: api.Transfer, now_ns: int, **fields: int | str) -> api.Transfer:
    return copy_with(transfer, phase=api.TRANSFER_PHASE_DONE, ended_at_ns=now_ns, **fields)
