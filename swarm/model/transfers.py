"""Facts about transfers that follow from their row alone."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.quoting import quote_word
from swarm.model.services.settings import BACKUP_EXCLUDE, SHARED_VOLUMES
from swarm.model.text import join_names
from swarm.model.time.durations import human_duration
from swarm.model.volumes import describe_owner, short_volume_name

NODE_SCHEME = "node:"
# `backup target add` creates this repository, to prove that the target and its password work.
PROBE_REPOSITORY = "_target"
# This repository has the cluster's state and images. No stack or service can have this name.
STATE_REPOSITORY = "_cluster"
# The source of an import whose files come from the user, as a tar archive.
ARCHIVE_SOURCE = "-"


def kind_name(transfer: api.Transfer) -> str:
    """Return "backup", "restore", "move", "import", "return", "reset" or "failover"."""
    if is_backup(transfer):
        return "backup"
    return api.TransferKind.Name(transfer.kind).removeprefix("TRANSFER_KIND_").lower()


def describe_transfer(transfer: api.Transfer) -> str:
    """Return a text such as "move of stack shop" or "import of shop_data"."""
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        return "backup of the cluster's state"
    if transfer.HasField("rollback"):
        return f"rollback of {describe_owner(transfer.owner)}"
    if transfer.kind in (api.TRANSFER_KIND_IMPORT, api.TRANSFER_KIND_RESET):
        return f"{kind_name(transfer)} of {name_volumes(one.name for one in transfer.volumes)}"
    return f"{kind_name(transfer)} of {describe_owner(transfer.owner)}"


def advise_on_exclusion(*names: str) -> str:
    """Return a sentence that says how backups leave out the last of these volumes or paths."""
    label = quote_word(f"{BACKUP_EXCLUDE.label}={','.join(names)}")
    return f"To leave it out, give its service the label {label}."


def name_sharing_labels(spec: api.ServiceSpec, path: str) -> str:
    """Return the labels with which a node's path neither ties the service nor fails its backups."""
    labels = (
        f"{setting.label}={','.join(sorted({*setting.value_in(spec), path} - {''}))}"
        for setting in (SHARED_VOLUMES, BACKUP_EXCLUDE)
    )
    return " and ".join(map(quote_word, labels))


def name_volumes(names: Iterable[str]) -> str:
    return join_names([short_volume_name(name) for name in names])


def describe_conflict(transfer: api.Transfer) -> str:
    """Return the error for a request that must wait until the transfer has ended."""
    return (
        f"The {describe_transfer(transfer)} hasn't ended. Wait for it, or end it with "
        f"`swarmctl volume cancel {transfer.owner.name}`."
    )


def name_saved(saved: api.VolumeBackup) -> str:
    """Return "backup" or "snapshot"."""
    return "snapshot" if saved.is_snapshot else "backup"


def describe_backup(backup: api.VolumeBackup, now_ns: int) -> str:
    """Return a text such as "a backup from 9 hours ago", or "no backup" if it has no id."""
    if not backup.id:
        return "no backup"
    return f"a {name_saved(backup)} from {human_duration(now_ns - backup.taken_at_ns).lower()} ago"


def has_ended(transfer: api.Transfer) -> bool:
    return transfer.phase == api.TRANSFER_PHASE_DONE


def is_running(transfer: api.Transfer) -> bool:
    return transfer.phase != api.TRANSFER_PHASE_WAITING and not has_ended(transfer)


def is_backup(transfer: api.Transfer) -> bool:
    """Return True for a backup of a dataset, or of the cluster's state."""
    return transfer.kind in (api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_STATE_BACKUP)


def is_move(transfer: api.Transfer) -> bool:
    """Return True if the next generation is a copy of the present one, as in a failover."""
    return transfer.kind in (api.TRANSFER_KIND_MOVE, api.TRANSFER_KIND_FAILOVER)


def moves_by_copy(transfer: api.Transfer, dataset: api.Dataset) -> bool:
    """Return True if a move makes its destination the standby, and needs no rsync."""
    is_pooled = transfer.to_pool and dataset.generation.is_in_pool
    return transfer.kind == api.TRANSFER_KIND_MOVE and is_pooled


def is_in_place(transfer: api.Transfer) -> bool:
    """Return True if the next generation is built on the node that has the present one."""
    return bool(transfer.node_id) and transfer.node_id == transfer.to_node_id


def is_locking(transfer: api.Transfer) -> bool:
    """Return True if no task may use the transfer's dataset now."""
    return transfer.stops_tasks and not has_ended(transfer)


def used_node_ids(transfer: api.Transfer) -> list[str]:
    """Return the nodes whose generations the transfer reads or builds."""
    return list(dict.fromkeys(filter(None, [transfer.node_id, transfer.to_node_id])))


def writes_generation(step: api.VolumeStep) -> bool:
    """Return True if the next generation is incomplete while the step runs."""
    return step.WhichOneof("action") in ("download", "send", "import_files", "take_over", "clone")


def find_result(node: api.Node | None, step_id: str) -> api.StepResult | None:
    """Return the result that this node reports. What other nodes say about a step doesn't count."""
    results = node.description.step_results if node is not None else ()
    return next((result for result in results if result.step_id == step_id), None)
