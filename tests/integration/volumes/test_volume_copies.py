"""Copies to a standby, with two real pools and mutual TLS. tests/extended/volumes has faults."""

from __future__ import annotations

import mmap
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.volumes.inventory import measure_copy_ages
from swarm.worker.volumes.pool import btrfs
from tests.support.needs import OCI, POOL, TRANSFERS, needs
from tests.support.volumes.nodes import StepNodes
from tests.support.volumes.odd_files import describe_tree, odd_files
from tests.support.volumes.pools import create_default_pool
from tests.support.volumes.standbys import (
    find_copy,
    label_of,
    list_snapshots,
    pair_up,
    send_copy,
    take_over,
)

pytestmark = needs(*OCI, *TRANSFERS, *POOL)


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[StepNodes]:
    made = StepNodes(tmp_path)
    yield made
    await made.close()


def is_incremental(copy: Path) -> bool:
    return any(btrfs.describe_subvolume(copy.parents[1]).parent_uuid)


async def test_standby_takes_over_and_sends_changes_back(nodes: StepNodes):
    old, new = await nodes.add("old"), await nodes.add("new")
    create_default_pool(old.store)
    data = await pair_up(old, new)
    with odd_files(data) as change:
        assert await send_copy(old) == ""
        assert not is_incremental(find_copy(new))
        change()
    before_ns = time.time_ns()
    assert await old.run(copy={"label": label_of(old), "to": new.address, "is_last": True}) == ""
    assert is_incremental(find_copy(new))
    assert len(list_snapshots(old)) == 1
    assert [one.store.pool.file.is_slower_than_new for one in (old, new)] == [True, False]
    copy = new.copies["d"]
    assert (copy.label, copy.volumes) == (label_of(old), ["data"])
    assert before_ns < copy.taken_at_ns < time.time_ns()
    assert 0 < measure_copy_ages(new)["d"] < time.time_ns() - before_ns

    for wrong in ({"generation_id": "g0"}, {"generation_id": "g1", "lease_id": "newer"}):
        assert "The standby" in await new.run(take_over={"label": {"dataset_id": "d", **wrong}})
    result = await new.wait(new.start(take_over={"label": label_of(old)}))
    assert (result.error, result.copied_at_ns) == ("", copy.taken_at_ns)
    new.dataset.generation.id = old.dataset.generation.id = "g2"
    assert describe_tree(new.folder_of("data")) == describe_tree(data)

    (await pair_up(new, old) / "later").write_text("on the new node")
    assert await send_copy(new) == ""
    assert is_incremental(find_copy(old))
    assert new.copies["d"] == api.StandbyCopy(label={"dataset_id": "d"})
    assert describe_tree(await take_over(old)) == describe_tree(new.folder_of("data"))

    old.steps.perform_effect(effects.DeleteCopies("d"))
    assert await old.events.get() == events.CopiesDeleted("d")
    assert not old.store.pool.copies_of("d").exists()


async def test_only_an_unchanged_dataset_skips_its_copy(nodes: StepNodes):
    node, standby = await nodes.add("node"), await nodes.add("standby")
    (path := await pair_up(node, standby) / "file").write_bytes(b"0")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        for value in (b"1", b"2"):
            mapped[:] = value
            assert await send_copy(node) == ""
            assert (find_copy(standby) / "file").read_bytes() == value
    assert await send_copy(node) == ""
    snapshot, taken_at_ns = find_copy(standby), standby.copies["d"].taken_at_ns
    assert await send_copy(node) == ""
    assert find_copy(standby) == snapshot
    assert standby.copies["d"].taken_at_ns > taken_at_ns

    # The standby may now have the only copy.
    node.store.remove(node.generation_id, "data")
    copy = {"label": label_of(node), "to": standby.address, "created_volumes": ["data"]}
    assert "volume data is missing" in await node.run(copy=copy)
    assert (find_copy(standby) / "file").exists()
