"""Say how transfers have ended and how to undo them, for swarmctl and the dashboard."""

from __future__ import annotations

from swarm import api
from swarm.client.operations.data.transfer_previews import describe_data, describe_source
from swarm.model.quantities import human_size
from swarm.model.text import truncate_id
from swarm.model.time.durations import NS_PER_MS, format_duration
from swarm.model.transfers import is_backup, is_in_place, is_move


def name_undo(view: api.TransferView) -> str:
    """Return the command that returns to the data that a transfer has replaced, if there is one."""
    transfer = view.transfer
    is_copy = is_move(transfer) or transfer.kind == api.TRANSFER_KIND_IMPORT
    if is_copy or view.is_lost or not transfer.generation_id:
        return ""
    return f"swarmctl volume generation use {truncate_id(transfer.generation_id)}"


def describe_result(view: api.TransferView) -> str:
    """Say what a transfer that has succeeded has done."""
    transfer, data = view.transfer, describe_data(view.transfer)
    if is_backup(transfer):
        return _describe_backup(view)
    if is_in_place(transfer) and is_move(transfer):
        result = "can now have a standby" if transfer.to_pool else "no longer has a standby"
        return f"Moved {data} within {view.hostname}. The data {result}."
    if is_move(transfer):
        return f"Moved {data} from {view.hostname} to {view.to_hostname}."
    is_snapshot = transfer.backup.is_snapshot and transfer.backup.id
    source = f" from {describe_source(transfer.backup)}" if is_snapshot else ""
    text = f"Restored {data} on {view.to_hostname}{source}."
    if transfer.kind == api.TRANSFER_KIND_RESET:
        text = f"Abandoned {data} on {view.hostname}."
    if undo := name_undo(view):
        text += f" The replaced data is kept. To return to it, run `{undo}`."
    return text


def _describe_backup(view: api.TransferView) -> str:
    transfer, backup = view.transfer, view.transfer.backup
    size = f", {human_size(backup.size_bytes, 3)}," if backup.size_bytes else ""
    paused_ns = -(-transfer.paused_ns // NS_PER_MS) * NS_PER_MS
    pause = f" The pause took {format_duration(paused_ns)}." if paused_ns else ""
    return (
        f"Backed up {describe_data(transfer)}{size} to {view.target_name} as "
        f"{truncate_id(backup.id)}.{pause}"
    )
