"""Snapshots in real pools: taking, reading, cloning, and their way to a standby."""

from __future__ import annotations

import mmap
import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.volumes.activation import store_manifest
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool.snapshot_store import SnapshotStore
from tests.support.needs import OCI, POOL, TRANSFERS, needs
from tests.support.volumes.nodes import StepNodes
from tests.support.volumes.odd_files import describe_tree, odd_files
from tests.support.volumes.snapshots import (
    delete_kept,
    dump_names,
    folder_in,
    list_kept,
    measure_kept,
    take_snapshot,
)
from tests.support.volumes.standbys import label_of, pair_up, send_copy, take_over

pytestmark = needs(*OCI, *TRANSFERS, *POOL)
MIB = 1 << 20


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[StepNodes]:
    made = StepNodes(tmp_path)
    yield made
    await made.close()


async def test_only_changed_data_gets_another_snapshot(nodes: StepNodes):
    node, standby = await nodes.add("node"), await nodes.add("standby")
    (path := await pair_up(node, standby) / "file").write_bytes(b"0")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        mapped[:] = b"1"
        first = await take_snapshot(node)
        assert await send_copy(node) == await send_copy(node) == ""
        await take_snapshot(node, first)
        assert await list_kept(node) == [first]
        mapped[:] = b"2"
        second = await take_snapshot(node, first)
    assert [(folder_in(node, key) / "file").read_text() for key in (first, second)] == ["1", "2"]
    assert await dump_names(node, first, "") == ["data", "data/file"]
    assert await dump_names(node, first, "file") == ["file"]
    with pytest.raises(StepFailed, match="has no file or folder data/nothing"):
        await dump_names(node, first, "nothing")

    # The end of a standby takes only the copies, and a new agent finds the snapshots.
    node.steps.perform_effect(effects.DeleteCopies("d"))
    assert await node.events.get() == events.CopiesDeleted("d")
    reread = SnapshotStore(node.store.pool, node.store.root / ".snapshots")
    assert [one.id for one in await reread.list_snapshots("d")] == [first, second]
    await delete_kept(node, first, second)
    assert not node.store.pool.copies_of("d").exists()
    assert path.read_text() == "2"


async def test_snapshots_follow_the_data_and_share_its_blocks(nodes: StepNodes):
    old, new, third = [await nodes.add(name) for name in ("old", "new", "third")]
    data = await pair_up(old, new)
    await store_manifest(old.store, old.dataset)
    (data / "shared").write_bytes(os.urandom(32 * MIB))
    (data / "deleted").write_bytes(os.urandom(4 * MIB))
    with odd_files(data) as change:
        ids = [await take_snapshot(old)]
        (data / "deleted").unlink()
        assert await send_copy(old) == ""
        change()
    ids.append(await take_snapshot(old))
    (data / "later").write_text("later")
    assert await send_copy(old) == ""
    assert await list_kept(new) == ids
    for node in (old, new):
        assert 4 * MIB <= measure_kept(node) < 16 * MIB

    await take_over(new)
    await pair_up(new, third)
    copy = {"label": label_of(new), "to": third.address, "with_all_snapshots": True}
    assert await new.run(copy=copy) == ""
    for key in ids:
        assert describe_tree(folder_in(third, key)) == describe_tree(folder_in(old, key))
    used_bytes = [shutil.disk_usage(node.store.pool.root).used for node in (old, third)]
    assert used_bytes[1] < used_bytes[0] + 16 * MIB

    await delete_kept(third, ids[0])
    assert await send_copy(new) == ""
    assert await list_kept(third) == ids[1:]


async def test_clone_has_only_the_steps_volumes(nodes: StepNodes):
    node, standby = await nodes.add("node"), await nodes.add("standby")
    data = await pair_up(node, standby)
    await node.use_pool()
    (other := node.store.data_of("g1", "other")).mkdir(parents=True)
    for folder in (data, other):
        (folder / "file").write_text("old")
    key = await take_snapshot(node)
    for folder in (data, other):
        (folder / "file").write_text("new")
    assert await send_copy(node) == ""

    present = {"dataset_id": "d", "generation_id": "g1", "sources": ["data", "other"]}
    standby.dataset.generation.id = "g5"
    assert await standby.run(["other", "data"], clone=present) == ""
    (swapped := standby.store.data_of("g6", "other") / "file").write_text("preview")
    assert {path.read_text() for path in data.parents[1].glob("*/_data/file")} == {"new"}
    assert swapped.read_text() == "preview"

    gone = {"dataset_id": "d", "snapshot_id": "0" * 16, "sources": ["data"]}
    assert "no longer has the snapshot" in await node.run(["data"], clone=gone)
    assert await node.run(["data"], clone=gone | {"snapshot_id": key}) == ""
    node.dataset.volumes.add(name="other", created=True)
    await node.activate_next(["data"])
    files = [(node.folder_of(name) / "file").read_text() for name in ("data", "other")]
    assert files == ["old", "new"]
    assert (data / "file").read_text() == "new"
    assert await send_copy(node) == ""


async def test_older_generation_counts_only_its_own_blocks(nodes: StepNodes):
    node, standby = await nodes.add("node"), await nodes.add("standby")
    data = await pair_up(node, standby)
    await store_manifest(node.store, node.dataset)
    (data / "shared").write_bytes(os.urandom(32 * MIB))
    (data / "deleted").write_bytes(os.urandom(4 * MIB))
    await node.store.adopt_snapshot("g0", node.store.pool.live_of(node.dataset.generation.id))
    older = copy_with(node.dataset)
    older.generation.id = "g0"
    await store_manifest(node.store, older)
    (data / "deleted").unlink()
    await node.store.pool.sync()
    (item,) = (one for one in node.inventory.measure_space()[1] if "generation g0" in one.name)
    assert 4 * MIB <= item.size_bytes < 8 * MIB
