"""Makes the next generation a writable clone of a snapshot, of live data or of a standby's copy."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path

from swarm import api
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.volumes import describe_volume
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.standby.copies import CopyStore
from swarm.worker.volumes.store import Store, check_no_nested, list_volumes


async def clone_data(step: api.VolumeStep, store: Store, copies: CopyStore) -> None:
    """Perform a CloneStep. Its time doesn't depend on the size of the data."""
    clone = step.clone
    await store.pool.open()
    if clone.snapshot_id:
        async with store.snapshots.hold(clone.dataset_id):
            source = await store.snapshots.find_snapshot(clone.dataset_id, clone.snapshot_id)
            await store.adopt_snapshot(step.next_id, source)
    elif clone.generation_id == step.generation_id:
        await asyncio.to_thread(check_no_nested, live := store.pool.live_of(clone.generation_id))
        await store.adopt_snapshot(step.next_id, live)
    else:
        label = api.CopyLabel(dataset_id=clone.dataset_id, generation_id=clone.generation_id)
        await copies.take_over(label, step.next_id)
    name_by_source = dict(zip(clone.sources, (one.name for one in step.volumes), strict=True))
    top = store.pool.live_of(step.next_id)
    found = await asyncio.to_thread(list_volumes, top)
    for source in sorted(name_by_source.keys() - found):
        raise StepFailed(f"The snapshot lacks the {describe_volume(source)}. Try again.")
    # The next generation takes these over from the present one, unless it seems to have them.
    entries = {path.name for path in top.iterdir() if not path.name.startswith(".")}
    for name in sorted(unwanted := entries - name_by_source.keys()):
        store.remove(step.next_id, name)
    renamed = {source: name for source, name in name_by_source.items() if source != name}
    if unwanted or renamed:
        await finish_in_thread(_rename_entries, top, renamed)
        await store.pool.sync()


def _rename_entries(top: Path, name_by_source: Mapping[str, str]) -> None:
    # One volume's new name may be another's old one.
    parked = {
        check_name(name): (top / source).rename(top / f".renaming-{number}")
        for number, (source, name) in enumerate(name_by_source.items())
    }
    for name, path in parked.items():
        path.rename(top / name)
