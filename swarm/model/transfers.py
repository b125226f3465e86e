"""Facts about transfers that follow from their row alone."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.units import human_duration, join_names
from swarm.model.volumes import short_volume_name

NODE_SCHEME = "node:"
# `backup-target add` creates this repository, to prove that the target and its password work.
PROBE_REPOSITORY = "_target"
# This repository has the cluster's state and images. No service or volume can have this name.
STATE_REPOSITORY = "_cluster"
_KEPT_ID_LENGTH = 12


def kind_name(transfer: api.Transfer) -> str:
    """Return "backup", "restore", "move" or "copy"."""
    if is_backup(transfer):
        return "backup"
    return api.TransferKind.Name(transfer.kind).removeprefix("TRANSFER_KIND_").lower()


def describe_transfer(transfer: api.Transfer) -> str:
    """Return a text such as "move of shop_data, shop_wal"."""
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        return "backup of the cluster's state"
    if is_copy(transfer):
        return f"copy of {name_volumes(transfer.volumes[:1], transfer)} to {transfer.volumes[1]}"
    return f"{kind_name(transfer)} of {name_volumes(transfer.volumes, transfer)}"


def name_volumes(names: Iterable[str], transfer: api.Transfer | None = None) -> str:
    """Join the names of volumes, with the aliases that a transfer has for them."""
    aliases = (transfer or api.Transfer()).aliases
    return join_names([aliases.get(name) or short_volume_name(name) for name in names])


def describe_conflict(transfer: api.Transfer) -> str:
    """Return the error for a request that must wait until the transfer has ended."""
    if transfer.kind in (api.TRANSFER_KIND_COPY, api.TRANSFER_KIND_STATE_BACKUP):
        return f"The {describe_transfer(transfer)} hasn't ended. Wait for it."
    noun, name = ("stack", transfer.stack) if transfer.stack else ("volume", transfer.volumes[0])
    return (
        f"The {describe_transfer(transfer)} hasn't ended. Wait for it, or end it with `swarmctl "
        f"{noun} {kind_name(transfer)} --cancel {short_volume_name(name)}`."
    )


def describe_backup(status: api.BackupStatus, now_ns: int) -> str:
    """Return "no backup", or a text such as "a backup from 9 hours ago"."""
    if not status.HasField("last"):
        return "no backup"
    return f"a backup from {human_duration(now_ns - status.last.taken_at_ns).lower()} ago"


def has_ended(transfer: api.Transfer) -> bool:
    """Return True if the user has the result. A move then still cleans up its old node."""
    return transfer.phase > api.TRANSFER_PHASE_INSTALLING


def is_running(transfer: api.Transfer) -> bool:
    return transfer.phase != api.TRANSFER_PHASE_WAITING and not has_ended(transfer)


def is_backup(transfer: api.Transfer) -> bool:
    """Return True for a backup of volumes, or of the cluster's state."""
    return transfer.kind in (api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_STATE_BACKUP)


def is_copy(transfer: api.Transfer) -> bool:
    return transfer.kind == api.TRANSFER_KIND_COPY


def is_in_place(transfer: api.Transfer) -> bool:
    """Return True if a restore or a copy installs its volumes on the node that has the data."""
    return transfer.node_id == transfer.to_node_id


def used_node_ids(transfer: api.Transfer) -> list[str]:
    """Return the nodes whose volumes the transfer reads or replaces, now or later."""
    if has_ended(transfer):
        return [transfer.node_id] if transfer.phase == api.TRANSFER_PHASE_RETIRING else []
    return list(dict.fromkeys(filter(None, [transfer.node_id, transfer.to_node_id])))


def locked_node_ids(transfer: api.Transfer) -> list[str]:
    """Return the nodes on which no task may use the transfer's volumes now."""
    return used_node_ids(transfer) if transfer.phase >= api.TRANSFER_PHASE_STOPPING else []


def kept_id_of(transfer_id: str, node_id: str) -> str:
    """Return the id of the folder in which a node keeps the data that a transfer has replaced."""
    import hashlib  # This loads OpenSSL, which most commands don't need.

    return hashlib.sha256(f"{transfer_id} {node_id}".encode()).hexdigest()[:_KEPT_ID_LENGTH]


def barrier_report_id(step_id: str) -> str:
    """Return the id under which a node reports the stage that a running step waits for."""
    return f"{step_id}.barrier"


def find_result(node: api.Node | None, step_id: str) -> api.StepResult | None:
    """Return the result that this node reports. What other nodes say about a step doesn't count."""
    results = node.description.step_results if node is not None else ()
    return next((result for result in results if result.step_id == step_id), None)
