"""End a transfer, and write its result into the volume records in the same transaction."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store import Draft
from swarm.manager.core.volumes import anonymous, records
from swarm.model.limits import TRANSFER_ERROR_MAX
from swarm.model.messages import copy_with
from swarm.model.transfers import is_copy
from swarm.model.units import blank_unprintable, ellipsis

_BACKUP_ID_LENGTH = 64


def as_text(text: str) -> str:
    """Shorten a text that a node has written, so that it can't control a user's terminal."""
    return ellipsis(blank_unprintable(text), TRANSFER_ERROR_MAX)


def record_failure(draft: Draft, transfer: api.Transfer, error: str, now_ns: int) -> None:
    error = as_text(error)
    draft.replace(_ended(transfer, now_ns, error=error))
    if transfer.kind == api.TRANSFER_KIND_BACKUP:
        for record in _copy_records(draft, transfer):
            record.backup.attempted_at_ns = now_ns
            if not transfer.cancelled:
                record.backup.error = error
            draft.replace(record)
    may_be_installed = transfer.cancelled and transfer.phase == api.TRANSFER_PHASE_INSTALLING
    if is_copy(transfer) and may_be_installed and (node := draft.node(transfer.node_id)):
        # The tasks return to the original, so no service may start on this copy later.
        outdated = records.new_record(transfer.volumes[1], node)
        _put_record(draft, copy_with(outdated, adopted=True, abandoned=True, created=True))


def record_backup(
    draft: Draft, transfer: api.Transfer, result: api.StepResult, now_ns: int
) -> None:
    ended = _ended(transfer, now_ns, warning=as_text(result.warning), paused_ns=result.paused_ns)
    backup = ended.backup
    backup.id = as_text(result.backup.id[:_BACKUP_ID_LENGTH])
    backup.size_bytes = result.backup.size_bytes
    # The node's clock may be wrong.
    backup.taken_at_ns = min(max(result.backup.taken_at_ns, transfer.meta.created_at_ns), now_ns)
    backup.volumes[:] = transfer.volumes
    backup.hostname = draft.node_name(transfer.node_id)
    target = draft.get(api.BackupTarget, transfer.target_id) or api.BackupTarget()
    draft.replace(ended)
    for record in _copy_records(draft, transfer):
        status = api.BackupStatus(
            series=backup.series,
            target_name=target.name,
            repository=transfer.repository,
            last=backup,
            attempted_at_ns=now_ns,
            warning=ended.warning,
            checked_at_ns=now_ns if result.checked else record.backup.checked_at_ns,
        )
        record.backup.CopyFrom(status)
        draft.replace(record)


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
        if new.lineage and not is_move:
            new.written_at_ns = transfer.backup.taken_at_ns
        _put_record(draft, new)
        if old is None or old.id == new.id:
            continue
        if is_move:
            draft.delete(api.TABLE_VOLUME_RECORD, old.id)
        else:  # Its node may return, with data that is newer than the backup.
            draft.replace(copy_with(old, abandoned=True))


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
    record.meta.CopyFrom(present.meta if present is not None else api.Meta())
    (draft.create if present is None else draft.replace)(record)


def _succeed_record(
    draft: Draft, old: api.VolumeRecord | None, name: str, node: api.Node
) -> api.VolumeRecord:
    """Return the record of an installed volume. It inherits the writers of the one it replaces."""
    new = records.new_record(name, node)
    anonymous.copy_owner(draft, new)
    if old is not None:
        new.adopted, new.lineage, new.written_at_ns = old.adopted, old.lineage, old.written_at_ns
        new.backup.CopyFrom(old.backup)
        new.writers.extend(copy_with(writer, only_task_id="") for writer in old.writers)
    new.created = True
    new.adopted |= not new.writers
    return new


def _ended(transfer: api.Transfer, now_ns: int, **fields: int | str) -> api.Transfer:
    return copy_with(transfer, phase=api.TRANSFER_PHASE_DONE, ended_at_ns=now_ns, **fields)


def _copy_records(draft: Draft, transfer: api.Transfer) -> Iterator[api.VolumeRecord]:
    rows = (records.get_record(draft, name, transfer.node_id) for name in transfer.volumes)
    return (copy_with(row) for row in rows if row is not None)
