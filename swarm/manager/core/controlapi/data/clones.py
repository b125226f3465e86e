"""Choose the snapshots that users see, the data that a preview gets, and the node of a clone.

See docs/design/snapshots.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from swarm import api
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.controlapi.data.restores import Restore, match_volumes
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.datasets import rows, snapshots
from swarm.manager.core.datasets.generations import describe_doubt
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View, is_down
from swarm.model.snapshots import SNAPSHOT_ID, SNAPSHOTS_PER_DATASET_MAX, is_preview_clone
from swarm.model.text import capitalize
from swarm.model.transfers import name_volumes
from swarm.model.volumes import is_folder, is_member_name, list_created, name_in_copy


def merge_snapshots(
    view: View,
    datasets: Iterable[api.Dataset],
    answer_by_node_id: Mapping[str, Sequence[api.VolumeBackup]],
) -> list[api.VolumeBackup]:
    """Return the datasets' snapshots, oldest first. Only their own nodes' answers count."""
    merged: list[api.VolumeBackup] = []
    for dataset in datasets:
        by_id: dict[str, api.VolumeBackup] = {}
        for node_id in snapshots.list_holders(dataset):
            own = [one for one in answer_by_node_id.get(node_id, ()) if _is_of(one, dataset)]
            for one in own[-SNAPSHOTS_PER_DATASET_MAX:]:
                shown = _show_snapshot(one, dataset, view.node_name(node_id))
                by_id.setdefault(one.id, shown).node_ids.append(node_id)
        merged += by_id.values()
    return sorted(merged, key=lambda one: (one.taken_at_ns, one.id))


def _is_of(snapshot: api.VolumeBackup, dataset: api.Dataset) -> bool:
    has_valid_names = all(is_member_name(one) and not is_folder(one) for one in snapshot.volumes)
    # A task of the release may have started before a snapshot that came too late.
    failed = dataset.release_snapshot
    is_late = snapshot.id == failed.id and failed.state == api.SNAPSHOT_STATE_FAILED
    is_valid = has_valid_names and bool(SNAPSHOT_ID.fullmatch(snapshot.id))
    return snapshot.dataset_id == dataset.id and is_valid and not is_late


def _show_snapshot(told: api.VolumeBackup, dataset: api.Dataset, hostname: str) -> api.VolumeBackup:
    return api.VolumeBackup(
        id=told.id,
        taken_at_ns=told.taken_at_ns,
        volumes=told.volumes,
        release=told.release,
        before_release=told.before_release,
        is_snapshot=True,
        dataset_id=dataset.id,
        owner=dataset.owner,
        hostname=hostname,
    )


def list_clones(
    view: View, request: api.CreateTransferRequest, warnings: list[str]
) -> list[Restore]:
    """Return what a preview still lacks of its source's data, and add to `warnings`."""
    source, preview = request.name, request.as_name
    check_name("stack", source)
    check_name("stack", preview)
    _check_is_preview(view, preview, source)
    own = {volume.name for row in rows.of_owner(view, preview) for volume in row.volumes}
    datasets = snapshots.of_stack(view, source)
    pooled = [row for row in datasets if row.generation.is_in_pool and list_created(row)]
    if datasets and not (pooled or own):
        lacks = filter(None, (snapshots.find_lack(view, row) for row in datasets))
        reason = next((f" {lack.text} {lack.remedy}".rstrip() for lack in lacks), "")
        raise FailedPrecondition(f"Stack {source} has no snapshots to give to a preview.{reason}")
    clones: list[Restore] = []
    for dataset in pooled:
        if own.isdisjoint(name_in_copy(name, source, preview) for name in list_created(dataset)):
            if doubt := describe_doubt(view, dataset):
                raise FailedPrecondition(capitalize(doubt))
            present = snapshots.describe_present(view, dataset)
            clones.append(match_volumes(view, request, dataset, present, warnings))
    cloned = {name for row in pooled for name in list_created(row)}
    left = [one.name for row in datasets for one in row.volumes if one.name not in cloned]
    if left and not own:
        warnings.append(f"The preview gets none of the data in {name_volumes(left)}.")
    return [clone for clone in clones if clone.volumes]


def _check_is_preview(view: View, preview: str, source: str) -> None:
    """Raise FailedPrecondition if the name belongs to anything else than this source's preview."""
    exists = view.services_of_stack(preview) or rows.of_owner(view, preview)
    if preview == source or (exists and find_source(view, preview) != source):
        raise FailedPrecondition(
            f"Stack {preview} has its own services or data, and is no preview of {source}. Choose "
            "another name."
        )


def place_clone(view: View, restore: api.Transfer, asked_id: str) -> None:
    """Give the restore of a snapshot a node that has it. Only a copy prefers the standby."""
    holder_ids = restore.backup.node_ids
    up_ids = [key for key in holder_ids if not is_down(view.node(key))]
    if restore.node_id in up_ids or asked_id:
        restore.to_node_id = asked_id or restore.node_id
    else:
        active = api.NODE_AVAILABILITY_ACTIVE
        active_ids = [k for k in up_ids if (view.node(k) or api.Node()).spec.availability == active]
        restore.to_node_id = (active_ids or up_ids or holder_ids)[-1]
    # The standby's copy must first get the writes of the last seconds.
    if (
        is_preview_clone(restore)
        and restore.to_node_id != holder_ids[0]
        and holder_ids[0] in up_ids
    ):
        restore.target_node_id = holder_ids[0]
