"""Say before a release starts that it gets no snapshot."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.stacks.first_snapshots import find_lasting_lack
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.datasets.snapshots import LackKind
from swarm.manager.core.store import Draft, View
from swarm.model.transfers import name_volumes


def warn_of_snapshots(view: View, transaction: api.Transaction) -> Iterator[str]:
    """Yield the warnings for a transaction that hasn't been applied yet."""
    for change in (one for one in transaction.changes if one.create.HasField("release")):
        if snapshots.of_stack(view, change.create.release.stack):
            after = Draft(view)
            after.apply_changes(transaction.changes)
            yield from _describe_lacks(after, change.create.release)


def _describe_lacks(after: View, release: api.Release) -> Iterator[str]:
    specs = [after.current_spec(entry.service_id) for entry in release.services]
    # A copy's data can be had again from its original.
    if any(spec.isolated or spec.data_from for spec in specs):
        return
    lacks = [
        (row, find_lasting_lack(after, row)) for row in snapshots.of_stack(after, release.stack)
    ]
    # If there is other data, only the verdict names the data that no snapshot can have.
    suited = [(row, lack) for row, lack in lacks if not lack or lack.kind is not LackKind.UNSUITED]
    for dataset, lack in suited or lacks[:1]:
        if lack is None and not dataset.generation.is_in_pool:
            yield (
                f"The data of {release.stack} first moves into its node's btrfs pool, to get "
                "snapshots. Its services stop while the last changes are copied."
            )
        elif lack is not None and lack.kind is not LackKind.OFF:
            names = name_volumes(volume.name for volume in dataset.volumes)
            yield (
                f"Release {release.number} gets no snapshot of {names}, so it can't be undone with "
                f"that data. {lack.text} {lack.remedy}"
            ).rstrip()
