"""Ask for the snapshots with which a release begins, and say if it gets none.

See docs/design/snapshots.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.stacks.releases import rollback_target
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.datasets.generations import derive_id
from swarm.manager.core.datasets.snapshots import Lack, LackKind
from swarm.manager.core.store import View
from swarm.model.messages import copy_with
from swarm.model.snapshots import SNAPSHOT_ID_LENGTH
from swarm.model.transfers import name_volumes


def request_snapshots(after: View, release: api.Release) -> Iterator[api.Dataset]:
    """Yield the datasets that must change. `after` is the state with the new release."""
    target = rollback_target(after, release.stack) or api.Release()
    for dataset in snapshots.of_stack(after, release.stack):
        # If the previous release hasn't started yet, both begin with its snapshot.
        if snapshots.holds_release(dataset) and release.number > 1:
            continue
        lack, changed = _find_lasting_lack(after, dataset), copy_with(dataset)
        changed.ClearField("release_snapshot")
        is_passing = lack is not None and lack.kind in (LackKind.UNAVAILABLE, LackKind.NO_ROOM)
        if lack is None or (is_passing and dataset.generation.is_in_pool):
            snapshot = changed.release_snapshot
            seed = f"snapshot {dataset.id} {after.incarnation} {after.store_version}"
            snapshot.id = derive_id(after, seed)[:SNAPSHOT_ID_LENGTH]
            snapshot.release, snapshot.since_version = release.number, after.store_version
            snapshot.needed_id = target.snapshot_ids.get(dataset.id, "")
            if lack is not None:
                snapshot.state, snapshot.error = api.SNAPSHOT_STATE_FAILED, lack.text
        if changed != dataset:
            yield changed


def _find_lasting_lack(view: View, dataset: api.Dataset) -> Lack | None:
    """Return why the dataset gets no snapshot, unless the leader will move it into the pool."""
    lack = snapshots.find_lack(view, dataset)
    is_outside = lack is not None and lack.kind is LackKind.OUTSIDE_POOL
    return None if is_outside and snapshots.asks_for_pool(view, dataset) else lack


def warn_of_no_snapshot(after: View, release: api.Release) -> Iterator[str]:
    """Yield what a user must know before the release starts. `after` is the state with it."""
    datasets = snapshots.of_stack(after, release.stack)
    specs = [after.current_spec(entry.service_id) for entry in release.services]
    # A copy's data can be had again from its original.
    if any(spec.isolated or spec.data_from for spec in specs):
        return
    lacks = [(row, _find_lasting_lack(after, row)) for row in datasets]
    has_any = any(lack is None for _, lack in lacks)
    for dataset, lack in lacks:
        if lack is None and not dataset.generation.is_in_pool:
            yield (
                f"The data of {release.stack} first moves into its node's btrfs pool, to get "
                "snapshots. Its services stop while the last changes are copied."
            )
        # The verdict names the data that no snapshot can have.
        if (
            lack
            and lack.kind is not LackKind.OFF
            and not (has_any and lack.kind is LackKind.UNSUITED)
        ):
            names = name_volumes(volume.name for volume in dataset.volumes)
            yield (
                f"Release {release.number} gets no snapshot of {names}, so it can't be undone with "
                f"that data. {lack.text} {lack.remedy}"
            ).rstrip()
            has_any |= lack.kind is LackKind.UNSUITED
