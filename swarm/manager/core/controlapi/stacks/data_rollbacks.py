"""Validate `stack rollback --with-data`, and build the transfers that prepare it.

The leader commits the rollback when they are ready (swarm/manager/core/leader/data_rollbacks.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.controlapi.data.transfers import plan_transfers, store_transfers
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.stacks import releases, stack_rollback
from swarm.manager.core.controlapi.stacks.release_result import specs_of
from swarm.manager.core.datasets import rows, snapshots
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import Ids, View, is_down
from swarm.manager.core.store.objects import replacement_of
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_word
from swarm.model.stacks.stacks import project_of
from swarm.model.transfers import name_volumes


def is_done(view: View, request: api.RollbackStackRequest) -> bool:
    """Return True if somebody else has just made this rollback. Only `to` repeats it."""
    newest = releases.require_releases(view, request.name)[-1]
    target = stack_rollback.find_target(view, request)
    return newest.with_data and newest.rollback_to == target.number and not request.to


def describe_done(view: View, stack: str) -> api.RollbackStackResponse:
    """Return the answer if `is_done` holds."""
    newest = view.releases_of(stack)[-1]
    note = (
        f"Release {newest.number} has already returned the stack and its data to release "
        f"{newest.rollback_to}. To do that again, add --to {newest.rollback_to}."
    )
    services = specs_of(view, newest).values()
    return api.RollbackStackResponse(
        rollback_to=newest.rollback_to, release=newest, services=services, notes=[note]
    )


def are_nodes_up(view: View, stack: str) -> bool:
    return not any(is_down(view.node(row.node_id)) for row in snapshots.of_stack(view, stack))


def plan_restores(
    view: View, request: api.RollbackStackRequest, found: Sequence[api.VolumeBackup], ids: Ids
) -> tuple[list[api.Transfer], list[str]]:
    """Return the rollback's transfers, and warnings. `found` are the snapshots on the nodes.

    Raise InvalidRequest unless each snapshot of the release can be restored.
    """
    target = stack_rollback.find_target(view, request)
    planned, warnings = list[api.Transfer](), list[str]()
    datasets = snapshots.of_stack(view, request.name)
    for dataset in datasets:
        if key := target.snapshot_ids.get(dataset.id):
            snapshot = _require_snapshot(view, dataset, target, found)
            snapshot.volumes[:] = [n for n in snapshot.volumes if not _is_foreign(view, dataset, n)]
            source_by_name = _undo_renewals(dataset, target, snapshot)
            restore = api.CreateTransferRequest(
                kind=api.TRANSFER_KIND_RESTORE, name=request.name, backup_id=key
            )
            if snapshot.volumes:
                transfers, left_out = plan_transfers(view, restore, ids, [snapshot])
                for row in transfers:
                    row.sources[:] = [source_by_name.get(name, name) for name in row.sources]
                planned += transfers
                warnings += left_out
    if not planned:
        raise FailedPrecondition(_describe_lack(view, target, datasets))
    restored_ids = {transfer.dataset_id for transfer in planned}
    # A replica's own data has another owner than the stack.
    used = (*datasets, *rows.of_stack(view, request.name))
    others = (row for row in used if row.id not in restored_ids)
    if names := sorted({volume.name for row in others for volume in row.volumes}):
        warnings.append(f"These volumes keep their present data: {name_volumes(names)}.")
    return planned, warnings


def _undo_renewals(
    dataset: api.Dataset, target: api.Release, snapshot: api.VolumeBackup
) -> dict[str, str]:
    """List the release's renewed volumes under their own names, and map these to the stored ones.

    Raise FailedPrecondition if the snapshot lacks the old data of one.
    """
    renewed = sorted(target.renewed_volumes.items())
    source_by_name = {
        name: kept
        for name, kept in renewed
        if kept in snapshot.volumes or rows.find_volume(dataset, name) is not None
    }
    if lost := [name for name, kept in source_by_name.items() if kept not in snapshot.volumes]:
        raise FailedPrecondition(
            f"The snapshot of release {target.number} lacks the old data of {name_volumes(lost)}, "
            f"which `compose up -V` has renewed. Nothing was changed. {_advise(target)}"
        )
    snapshot.volumes[:] = sorted({*snapshot.volumes, *source_by_name} - {*source_by_name.values()})
    return source_by_name


def _is_foreign(view: View, dataset: api.Dataset, name: str) -> bool:
    """Return True if only other stacks use the volume. A copy joins the dataset of its original."""
    users = rows.list_users(view, rows.find_volume(dataset, name) or api.DatasetVolume())
    stacks = {project_of(replica.spec) for _, replica in users}
    return bool(stacks) and dataset.owner.name not in stacks


def _require_snapshot(
    view: View, dataset: api.Dataset, target: api.Release, found: Sequence[api.VolumeBackup]
) -> api.VolumeBackup:
    """Return a copy of the release's snapshot, or raise FailedPrecondition."""
    name, wanted = rows.node_name(view, dataset), (dataset.id, target.snapshot_ids[dataset.id])
    snapshot = next((one for one in found if (one.dataset_id, one.id) == wanted), None)
    if is_down(view.node(dataset.node_id)):
        raise FailedPrecondition(
            f"Node {name}, which has the data, is down. Bring it back, or first continue with the "
            f"standby's copy, with `swarmctl volume move {rows.reference_to(view, dataset)}`."
        )
    if snapshot is None:
        raise FailedPrecondition(
            f"The snapshot of release {target.number} is no longer on {name}. Nothing was changed. "
            f"{_advise(target)}"
        )
    # On the standby, the replaced data would get no snapshot, so nothing could undo the rollback.
    if dataset.node_id not in snapshot.node_ids:
        standby = view.node_name(dataset.standby_node_id)
        raise FailedPrecondition(
            f"Only the standby {standby} lists the snapshot of release {target.number}. First move "
            f"the data there, with `swarmctl volume move --to {quote_word(standby)} "
            f"{rows.reference_to(view, dataset)}`."
        )
    return copy_with(snapshot)


def _describe_lack(view: View, target: api.Release, datasets: Sequence[api.Dataset]) -> str:
    if not datasets:
        return f"Stack {target.stack} has no data on a node. Leave out --with-data."
    if target == view.releases_of(target.stack)[-1]:
        return f"Release {target.number} is the newest, so it has the present data."
    if target.number + 1 in (one.number for one in view.releases_of(target.stack) if one.with_data):
        return (
            f"Release {target.number} has no snapshot, but the rollback has kept its data. Roll "
            "back without --with-data, and then use that data from "
            f"`swarmctl volume generation ls {target.stack}`."
        )
    lack = next(filter(None, (snapshots.find_lack(view, row) for row in datasets)), None)
    return " ".join(
        [
            f"Release {target.number} has no snapshot.",
            *([lack.text] if lack else []),
            _advise(target),
        ]
    )


def _advise(target: api.Release) -> str:
    return (
        "Roll back without --with-data, and then restore something from "
        f"`swarmctl backup ls {target.stack}`."
    )


def store_restores(
    view: View, checked: api.Transaction, planned: Sequence[api.Transfer], now_ns: int
) -> api.Transaction:
    """Return the transaction that starts the transfers. `checked` is the rollback of the code."""
    release = next(one.create.release for one in checked.changes if one.create.HasField("release"))
    newest = view.releases_of(release.stack)[-1]
    rollback = api.DataRollback(
        to=release.rollback_to,
        newest=newest.number,
        who=release.who,
        transfer_ids=[transfer.id for transfer in planned],
        services=_list_checked(checked),
    )
    for transfer in planned:
        transfer.rollback.CopyFrom(rollback)
    transaction = store_transfers(view, planned, release.who)
    # Once the stack is stopped, its tasks no longer show how the release went.
    transaction.changes.append(replacement_of(releases.with_final_result(view, newest, now_ns)))
    return transaction


def _list_checked(checked: api.Transaction) -> Iterator[api.CheckedService]:
    """Yield what the checks of rights and of the nodes' paths have added to the services."""
    confined_ids = {row.service_id for row in new_revisions(checked) if row.spec.confined}
    for change in checked.changes:
        row = change.create.service if change.HasField("create") else change.replace.service
        if row.id in confined_ids or row.node_id_by_path:
            yield api.CheckedService(
                name=row.name,
                confined=row.id in confined_ids,
                node_id_by_path=row.node_id_by_path,
                path_holder_ids=row.path_holder_ids,
            )
