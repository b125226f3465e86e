"""Take, read and clone the snapshots of a `StepNode`."""

import io
import secrets
import tarfile
from pathlib import Path

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.volumes.contents import dump_snapshot
from tests.support.volumes.nodes import StepNode


async def take_snapshot(node: StepNode, unless_like_id: str = "") -> str:
    """Return the id that the snapshot has if it was taken."""
    record = api.VolumeBackup(id=secrets.token_hex(8), dataset_id="d")
    node.steps.perform_effect(effects.TakeSnapshot(record, node.generation_id, unless_like_id))
    assert await node.events.get() == events.SnapshotEnded("d")
    return record.id


async def list_kept(node: StepNode) -> list[str]:
    return [one.id for one in await node.store.snapshots.list_snapshots("d")]


async def delete_kept(node: StepNode, *ids: str) -> None:
    records = [api.VolumeBackup(id=key, dataset_id="d") for key in ids]
    node.steps.perform_effect(effects.DeleteSnapshots(records))
    assert await node.events.get() == events.SnapshotsDeleted()


def folder_in(node: StepNode, snapshot_id: str) -> Path:
    return node.store.snapshots.path_of("d", snapshot_id) / "data/_data"


async def dump_names(node: StepNode, snapshot_id: str, path: str) -> list[str]:
    request = api.DumpBackupRequest(dataset_id="d", backup_id=snapshot_id, volume="data", path=path)
    data = b"".join([piece.data async for piece in dump_snapshot(node.inventory, request)])
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return archive.getnames()


def measure_kept(node: StepNode) -> int:
    items = node.inventory.measure_space()[1]
    return sum(one.size_bytes for one in items if one.kind == api.DISK_ITEM_KIND_SNAPSHOTS)
