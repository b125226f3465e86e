"""Ask for the snapshots with which a release begins (docs/design/snapshots.md)."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.stacks.releases import rollback_target
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.datasets.generations import derive_id
from swarm.manager.core.datasets.snapshots import Lack, LackKind
from swarm.manager.core.store import View
from swarm.model.messages import copy_with
from swarm.model.snapshots import SNAPSHOT_ID_LENGTH, holds_release


def request_snapshots(after: View, release: api.Release) -> Iterator[api.Dataset]:
    """Yield the datasets that must change. `after` is the state with the new release."""
    target = rollback_target(after, release.stack) or api.Release()
    for dataset in snapshots.of_stack(after, release.stack):
        # If the previous release hasn't started yet, both begin with its snapshot.
        if holds_release(dataset) and release.number > 1:
            continue
        lack, changed = find_lasting_lack(after, dataset), copy_with(dataset)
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


def find_lasting_lack(view: View, dataset: api.Dataset) -> Lack | None:
    """Return why the dataset gets no snapshot, unless the leader will move it into the pool."""
    lack = snapshots.find_lack(view, dataset)
    is_outside = lack is not None and lack.kind is LackKind.OUTSIDE_POOL
    return None if is_outside and snapshots.asks_for_pool(view, dataset) else lack
