"""End a transfer, and write its result into its dataset in the same transaction."""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import generations, rows, standbys
from swarm.manager.core.datasets.coverage import target_of_last
from swarm.manager.core.datasets.gaps import describe_gaps, list_owners_gaps, name_gaps
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import Draft, View
from swarm.manager.core.transfers import imports
from swarm.manager.core.transfers.migrations import repeat_migrations
from swarm.model.limits import ANCESTORS_MAX, FAILOVERS_MAX, LACKS_MAX, TRANSFER_ERROR_MAX
from swarm.model.messages import copy_with
from swarm.model.snapshots import is_awaited, is_preview_clone
from swarm.model.text import blank_unprintable, ellipsis, truncate_id
from swarm.model.transfers import is_backup, is_in_place, is_move, name_volumes

_BACKUP_ID_LENGTH = 64
_KEY_ID = re.compile("[0-9a-f]{8,64}")


def as_text(text: str) -> str:
    """Shorten a text that a node has written, so that it can't control a user's terminal."""
    return ellipsis(blank_unprintable(text), TRANSFER_ERROR_MAX)


def note_repository(backup: api.Transfer, result: api.StepResult) -> None:
    """Copy into a backup's row what a node has found out when it opened the repository."""
    ids = result.key_ids
    if _KEY_ID.fullmatch(ids.of_password) and _KEY_ID.fullmatch(ids.of_key):
        backup.key_ids.of_password, backup.key_ids.of_key = ids.of_password, ids.of_key
    backup.is_repository_new = result.is_repository_new


def record_failure(draft: Draft, transfer: api.Transfer, error: str, now_ns: int) -> None:
    error = as_text(error)
    draft.replace(_ended(transfer, now_ns, error=error))
    for status in _edit_status(draft, transfer) if is_backup(transfer) else ():
        status.attempted_at_ns = now_ns
        if not status.HasField("last"):
            # The attempt may have left a snapshot, which must not be taken for lost data.
            status.first_at_ns = status.first_at_ns or transfer.meta.created_at_ns
        if not transfer.cancelled:
            status.error = error
        if transfer.damage:
            status.damage, status.is_missing = transfer.damage, True


def record_backup(
    draft: Draft, transfer: api.Transfer, result: api.StepResult, now_ns: int
) -> None:
    warning, damage = as_text(result.warning), as_text(result.damage or transfer.damage)
    ended = _ended(transfer, now_ns, paused_ns=result.paused_ns)
    ended.warning = " ".join(filter(None, (damage, warning)))
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        note_repository(ended, result)
    backup = ended.backup
    backup.id = as_text(result.backup.id[:_BACKUP_ID_LENGTH])
    backup.size_bytes = result.backup.size_bytes
    # The node's clock may be wrong.
    backup.taken_at_ns = min(max(result.backup.taken_at_ns, transfer.meta.created_at_ns), now_ns)
    # The node leaves out a path that it can't read.
    saved = (one for one in transfer.volumes if not one.device or one.name in result.backup.volumes)
    backup.volumes[:] = [volume.name for volume in saved]
    unread = [one.name for one in transfer.volumes if one.name not in backup.volumes]
    backup.lacks[:] = [*backup.lacks, *unread][:LACKS_MAX]
    shortfall = as_text(result.shortfall)
    if lacking := " ".join(filter(None, (shortfall, _describe_gaps(draft, transfer)))):
        ended.error = as_text(f"It is incomplete, and was kept. {lacking}")
    draft.replace(ended)
    for status in _edit_status(draft, transfer):
        if not status.HasField("last"):
            status.first_at_ns = status.first_at_ns or backup.taken_at_ns
        _set_last(status, ended)
        status.series, status.incarnation = backup.series, draft.incarnation
        status.attempted_at_ns, status.error, status.warning = now_ns, "", warning
        status.shortfall = shortfall
        status.key_ids.CopyFrom(ended.key_ids)
        # While there is damage, each check reads all data.
        status.damage = damage or ("" if result.checked else status.damage)
        if result.checked:
            status.checked_at_ns = now_ns


def _describe_gaps(view: View, backup: api.Transfer) -> str:
    """Say what the stack can write to and the backup doesn't have, or return ""."""
    if backup.kind != api.TRANSFER_KIND_BACKUP:
        return ""
    if gaps := list_owners_gaps(view, dataset_of(view, backup)):
        return f"It lacks {name_gaps(gaps)}. {describe_gaps(gaps)}"
    names = name_volumes(backup.backup.lacks)
    return f"It lacks {names}. Back up again." if backup.backup.lacks else ""


def find_status(view: View, backup: api.Transfer) -> api.BackupStatus:
    """Return the status of what is being backed up."""
    if backup.kind == api.TRANSFER_KIND_STATE_BACKUP:
        return (view.get(api.BackupTarget, backup.target_id) or api.BackupTarget()).state_backup
    return dataset_of(view, backup).backup


def _edit_status(draft: Draft, backup: api.Transfer) -> Iterator[api.BackupStatus]:
    """Yield the status of a backup's data, and write it back once the caller has changed it."""
    if backup.kind == api.TRANSFER_KIND_STATE_BACKUP:
        for target in map(copy_with, filter(None, [draft.get(api.BackupTarget, backup.target_id)])):
            yield target.state_backup
            draft.replace(target)
    elif (stored := draft.get(api.Dataset, backup.dataset_id)) is not None and stored.node_id:
        dataset = copy_with(stored)
        yield dataset.backup
        draft.replace(dataset)


def _set_last(status: api.BackupStatus, transfer: api.Transfer) -> None:
    status.target_id, status.is_missing = transfer.target_id, False
    status.last.CopyFrom(transfer.backup)


def record_generation(ctx: PassContext, transfer: api.Transfer, copied_at_ns: int) -> None:
    """Make the generation that the transfer has built the one that tasks use."""
    draft, ended = ctx.draft, _ended(transfer, ctx.now_ns)
    is_import = transfer.kind == api.TRANSFER_KIND_IMPORT
    old = imports.choose_dataset(draft, transfer) if is_import else dataset_of(draft, transfer)
    if transfer.to_node_id:
        new = _with_next_generation(draft, old, transfer, ctx.now_ns)
    else:
        new = generations.without_data(draft, old, transfer.next_id, ctx.now_ns)
    if is_import:
        ended.writer_ids[:] = imports.stop_writers(ctx, transfer)
        _record_copy(draft, new, transfer)
    elif transfer.kind == api.TRANSFER_KIND_MOVE:
        copied = [*old.generation.copied_ids, old.generation.id]
        new.generation.copied_ids[:] = copied[-ANCESTORS_MAX:]
    elif transfer.kind == api.TRANSFER_KIND_FAILOVER:
        new.generation.copied_ids[:] = old.generation.copied_ids
        _record_failover(draft, new, transfer, min(max(copied_at_ns, 0), ctx.now_ns))
        ended.warning = standbys.describe_failover(draft, new, new.failovers[-1])
    else:
        _record_replacement(draft, new.backup, transfer)
    if is_preview_clone(transfer):
        new.cloned_from = transfer.backup.owner.name
    # A rollback's code is as old as its data, so it needs no migration.
    is_rollback = transfer.HasField("rollback")
    if is_rollback and is_awaited(new.release_snapshot):
        new.release_snapshot.replaced_generation_id = transfer.generation_id
    draft.replace(ended)
    rows.write_dataset(draft, new)
    if not is_rollback and transfer.kind not in (api.TRANSFER_KIND_IMPORT, api.TRANSFER_KIND_MOVE):
        repeat_migrations(ctx, new, copied_at_ns)


def _record_failover(view: View, new: api.Dataset, transfer: api.Transfer, at_ns: int) -> None:
    down_at_ns = (view.node(transfer.node_id) or api.Node()).status.changed_at_ns
    earlier = list(map(copy_with, standbys.list_unmerged(view, new.failovers)))
    del new.failovers[:]
    new.failovers.extend(earlier[1 - FAILOVERS_MAX :])
    new.failovers.add(
        old_generation_id=transfer.generation_id,
        old_node_id=transfer.node_id,
        to_hostname=new.hostname,
        copied_at_ns=at_ns,
        down_at_ns=down_at_ns,
    )


def _with_next_generation(
    view: View, old: api.Dataset, transfer: api.Transfer, now_ns: int
) -> api.Dataset:
    new = copy_with(old, node_id=transfer.to_node_id, hostname=view.node_name(transfer.to_node_id))
    places = [*old.forks, api.GenerationPlace(id=_source_of(transfer), node_id=new.node_id)]
    others = filter(None, (generations.find_reported(view, one.node_id, one.id) for one in places))
    parents = [*(one.generation for one in others), old.generation]
    origin = _describe_origin(transfer, old)
    generation = generations.begin_generation(view, transfer.next_id, parents, origin, now_ns)
    generation.is_in_pool, is_copy = transfer.to_pool, is_move(transfer)
    built = {} if is_copy else {volume.name: volume for volume in transfer.volumes}
    is_reset = transfer.kind == api.TRANSFER_KIND_RESET
    for name, volume in built.items():
        stored = rows.put_volume(new, name)
        stored.MergeFrom(volume)
        stored.created, stored.device = not is_reset, volume.device
        if _source_of(transfer):
            stored.created = volume.created
            generation.takes[name] = _source_of(transfer)
    for volume in list(new.volumes):
        stays = is_in_place(transfer) and (volume.device or not is_copy)
        is_left = is_reset if volume.name in built else not stays
        if is_left and volume.device:
            rows.drop_volumes(new, [volume.name])
        elif is_left:
            volume.created &= is_copy
        elif volume.name not in built and not volume.device:
            generation.takes[volume.name] = old.generation.id
    new.generation.CopyFrom(generation)
    new.ClearField("forks")
    # The former node has a snapshot in common with the standby, so it needs only the changes.
    is_swapped = new.node_id == old.standby_node_id
    standby_id = old.node_id if is_swapped else old.standby_node_id
    new.standby_node_id, new.lease_id = standby_id if transfer.to_pool else "", ""
    return new


def _source_of(transfer: api.Transfer) -> str:
    """Return the id of the generation that a return brings back, or ""."""
    return transfer.sources[0] if transfer.kind == api.TRANSFER_KIND_RETURN else ""


def _describe_origin(transfer: api.Transfer, old: api.Dataset) -> str:
    names = name_volumes(volume.name for volume in transfer.volumes)
    if is_preview_clone(transfer):
        return as_text(f"cloned from {transfer.backup.owner.name}")
    noun = "snapshot" if transfer.backup.is_snapshot else "backup"
    text = {
        api.TRANSFER_KIND_MOVE: f"moved from {old.hostname}",
        api.TRANSFER_KIND_FAILOVER: f"failed over from {old.hostname}",
        api.TRANSFER_KIND_RESTORE: f"restored from {noun} {truncate_id(transfer.backup.id)}",
        api.TRANSFER_KIND_RETURN: f"returned to {truncate_id(_source_of(transfer))}",
        api.TRANSFER_KIND_IMPORT: f"imported {names}",
    }.get(transfer.kind, f"abandoned {names}")
    return as_text(text)


def _record_copy(draft: Draft, new: api.Dataset, transfer: api.Transfer) -> None:
    """Let the source's users change to the copy, which has all their writes for now."""
    is_apart = new.id != transfer.dataset_id
    dataset = copy_with(dataset_of(draft, transfer)) if is_apart else new
    source = rows.find_volume(dataset, transfer.sources[0])
    if source is None:
        return
    for user in source.users:
        user.is_copied = True
    if is_apart:
        draft.replace(dataset)
        return
    # Each replica must find its own copy.
    copy = rows.put_volume(new, transfer.volumes[0].name)
    for user in source.users:
        copy.users.add(
            service=user.service,
            is_container=user.is_container,
            slot=user.slot,
            writes=user.writes,
            has_left=True,
        )


def _record_replacement(view: View, status: api.BackupStatus, transfer: api.Transfer) -> None:
    """Begin a new series, so that the new data expires no backup of what it replaces."""
    for field in ("series", "attempted_at_ns", "planned_at_ns", "error", "warning", "shortfall"):
        status.ClearField(field)
    if (backup := transfer.backup).is_snapshot:
        return
    # If the latest backup is of data that had started empty, a restore must still ask.
    if backup.id and backup.taken_at_ns >= status.first_at_ns:
        status.first_at_ns = 0
    is_newer = target_of_last(view, status) is None or backup.taken_at_ns > status.last.taken_at_ns
    if backup.id and is_newer and transfer.repository == transfer.owner.name:
        _set_last(status, transfer)
        status.first_at_ns = 0


def _ended(transfer: api.Transfer, now_ns: int, **fields: int | str) -> api.Transfer:
    return copy_with(transfer, phase=api.TRANSFER_PHASE_DONE, ended_at_ns=now_ns, **fields)
