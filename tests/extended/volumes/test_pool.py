"""Generations in a real btrfs pool, and the pool's faults."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from swarm import api
from swarm.host.disk_usage import read_disks
from swarm.images.room import reserve_bytes, room_bytes
from swarm.model.limits import POOL_FREE_BYTES_DEFAULT
from swarm.node.state import StateFolder
from swarm.worker.runtime.driver import RuntimeFailed
from swarm.worker.volumes.activation import store_manifest
from swarm.worker.volumes.copying.passes import unsettle_volume
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool import pool as pool_module
from swarm.worker.volumes.pool.pool import Pool
from swarm.worker.volumes.pool.pool_file import PoolFile, is_disk_full
from swarm.worker.volumes.store import Store
from tests.support.linux.disks import mount_image
from tests.support.needs import OCI, POOL, TRANSFERS, needs
from tests.support.volumes.nodes import StepNode, StepNodes, mount_volume, send
from tests.support.volumes.odd_files import describe_tree, odd_files
from tests.support.volumes.pools import POOL_FREE_BYTES, create_default_pool, open_pooled_store
from tests.support.volumes.standbys import find_copy, pair_up, send_copy
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS, *POOL)

MIB = 1 << 20


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[StepNodes]:
    made = StepNodes(tmp_path)
    yield made
    await made.close()


@pytest.fixture
async def node(nodes: StepNodes) -> StepNode:
    made = await nodes.add("node")
    await made.use_pool()
    return made


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def count_subvolumes(store: Store) -> int:
    return len(run("btrfs", "subvolume", "list", store.pool.root).splitlines())


def reboot(node: StepNode) -> Store:
    """Unmount the pool, and return the store of the next agent."""
    node.store.pool.file.release()
    return Store(node.store.root, node.identity, node.runtime.volumes)


@pytest.mark.parametrize(("from_pool", "to_pool"), [(True, True), (True, False), (False, True)])
async def test_volume_is_taken_across_the_pools_edge(
    nodes: StepNodes, from_pool: bool, to_pool: bool
):
    node = await nodes.add("node")
    if from_pool:
        await node.use_pool()
    with odd_files(folder := node.create_volume("data")):
        pass
    before, node.to_pool = describe_tree(folder), to_pool
    assert await node.run(check={}) == ""
    await node.activate_next([])
    assert node.folder_of("data").is_relative_to(node.store.pool.root) == to_pool
    assert describe_tree(node.folder_of("data")) == before
    assert [node.store.read_generation(key).volumes for key in ("g1", "g2")] == [set(), {"data"}]


async def test_interrupted_take_is_repeated(node: StepNode):
    node.create_volume("data", "whole")
    await node.store.put_in_pool("g2")
    (node.store.pool.live_of("g2") / ".taking/_data/half").mkdir(parents=True)
    await node.activate_next([])
    assert [path.name for path in node.folder_of("data").iterdir()] == ["file"]


async def test_volume_is_moved_and_imported_into_a_pool(nodes: StepNodes, node: StepNode):
    other = await nodes.add("other")
    other.to_pool = True
    node.create_volume("data", "text")
    assert await send(node, other, ["data"]) == ""
    assert await node.run(["copy"], import_files={"source": "data", "is_in_dataset": True}) == ""
    for store, name in ((other.store, "data"), (node.store, "copy")):
        assert (store.pool.live_of("g2") / name / "_data/file").read_text() == "text"


@pytest.mark.parametrize("name", ["", "data"])
async def test_removal_deletes_nested_subvolumes(node: StepNode, name: str):
    inner = node.create_volume("data", "text") / "a\nb"
    run("btrfs", "subvolume", "create", inner)
    run("btrfs", "subvolume", "create", inner / "c")
    run("btrfs", "property", "set", inner, "ro", "true")
    assert node.inventory.measure_generation("g1").size_bytes
    assert await node.store.remove("g1", name)
    assert count_subvolumes(node.store) == (1 if name else 0)
    assert not node.store.read_generation("g1").volumes


async def test_next_agent_deletes_leftover_subvolumes(node: StepNode):
    pool = node.store.pool
    await pool.take_snapshot(pool.live_of("g1"), pool.name_temporary(), read_only=True)
    node.store.folder_of("g1").rename(node.store.root / ".tmp-1")
    store = reboot(node)
    assert await store.pool.check() == ""
    store.start()
    await asyncio.to_thread(until, lambda: not (store.root / ".tmp-1").exists())
    assert count_subvolumes(store) == 0


async def test_next_agent_replaces_slow_pool_only_if_empty(
    nodes: StepNodes, monkeypatch: pytest.MonkeyPatch
):
    async def is_slow_after_restart() -> bool:
        pool = Pool(node.store.root, POOL_FREE_BYTES)
        assert await pool.check() == ""
        return pool.file.is_slower_than_new

    node = await nodes.add("node")
    create_default_pool(node.store)
    await node.use_pool()
    (node.store.pool.root / "note").unlink()
    file = node.create_volume("data", "text") / "file"
    assert await is_slow_after_restart()
    assert file.read_text() == "text"

    await node.store.pool.make_copies_folder("d")
    await node.store.remove("g1")
    assert await is_slow_after_restart()

    await node.store.pool.delete_subvolume(node.store.pool.copies_of("d"))
    with monkeypatch.context() as patch:
        patch.setattr("swarm.images.room.room_bytes", lambda _: 0)
        assert await is_slow_after_restart()
    assert not await is_slow_after_restart()
    await node.store.put_in_pool("g2")


async def test_too_large_attribute_fails_copy_and_keeps_the_last(nodes: StepNodes):
    node, standby = await nodes.add("node"), await nodes.add("standby")
    create_default_pool(node.store)
    (file := await pair_up(node, standby) / "file").touch()
    os.setxattr(file, "user.a", bytes(3900))
    assert await send_copy(node) == ""
    for value in (bytes(4000), b"secret" * 700, b"secret\n" * 600) * 2:
        os.setxattr(file, "user.a", value)
        error = await send_copy(node)
        assert "data/_data/file user.a). Remove the attribute" in error
        assert "secret" not in error
    assert not standby.copies["d"].lacks_room
    assert len(os.getxattr(find_copy(standby) / "file", "user.a")) == 3900


async def test_generation_waits_for_its_missing_pool(nodes: StepNodes):
    node = await nodes.add("node")
    node.dataset.generation.is_in_pool = True
    await store_manifest(node.store, node.dataset)
    node.create_volume("data", "text")
    await store_manifest(node.store, node.dataset)
    store, path = reboot(node), node.store.pool.file.path
    away = path.rename(path.with_name(".away"))
    assert "can't mount its btrfs pool" in await store.pool.check()
    assert store.read_generation("g1")[1:] == ({"data"}, False)
    with pytest.raises(StepFailed, match="can't mount"):
        await store_manifest(store, node.dataset)
    with pytest.raises(RuntimeFailed, match="can't mount"):
        await node.prepare_task("task", "true", mount_volume())
    with pytest.raises(StepFailed, match="isn't mounted"):
        store.remove("g1", "data")
    await store_manifest(store, api.Dataset(generation={"id": "plain"}))
    assert store.read_generation("plain").is_complete

    away.rename(path)
    await store_manifest(store, node.dataset)
    assert store.read_generation("g1")[1:] == ({"data"}, True)
    assert await node.run_task("task", "cat /data/file", mount_volume()) == b"text"


async def test_only_recent_file_of_snapshot_gets_new_ctime(tmp_path: Path):
    (file := tmp_path / "file").write_text("text")
    before = file.stat()
    await unsettle_volume(tmp_path, before.st_ctime_ns + 3 * 10**9)
    assert file.stat().st_ctime_ns == before.st_ctime_ns
    await unsettle_volume(tmp_path, before.st_ctime_ns + 10**9)
    assert file.stat().st_ctime_ns > before.st_ctime_ns
    assert file.stat().st_mtime_ns == before.st_mtime_ns


async def test_pool_that_is_still_held_gets_no_second_device(tmp_path: Path):
    async with open_pooled_store(tmp_path) as store:
        with (store.pool.root / "held").open("w"):
            run("umount", "--lazy", store.pool.root)
            await store.pool.open()
            listed = run("losetup", "-nO", "AUTOCLEAR", "-j", store.pool.file.path)
            assert listed.split() == ["1"]


async def test_new_pool_merges_writes_and_can_repair_metadata(tmp_path: Path):
    async with open_pooled_store(tmp_path) as store:
        device = run("findmnt", "-no", "SOURCE", store.pool.root).strip()
        assert run("lsblk", "-no", "SCHED", device).strip() == "mq-deadline"
        assert "Metadata, DUP" in run("btrfs", "filesystem", "df", store.pool.root)


async def test_read_only_pool_is_reported(tmp_path: Path):
    async with open_pooled_store(tmp_path) as store:
        run("mount", "-o", "remount,ro", store.pool.root)
        assert "read-only" in await store.pool.check()


async def test_leaving_frees_the_device_and_keeps_the_file(tmp_path: Path):
    state = StateFolder(tmp_path)
    state.generations.mkdir(parents=True)
    (state.generations / ".pool.new").write_text("A crash has left this behind.")
    await (pool := Pool(state.generations, POOL_FREE_BYTES)).open()
    state.forget_all()
    await asyncio.to_thread(until, lambda: not run("losetup", "-j", pool.file.path))
    pool.file.path.unlink()


async def test_own_mount_is_used_and_never_replaced(tmp_path: Path):
    async with open_pooled_store(tmp_path / "disk") as disk:
        pool = Pool(tmp_path)
        pool.root.mkdir()
        run("mount", "--bind", disk.pool.root, pool.root)
        try:
            await pool.open()
        finally:
            run("umount", pool.root)
        assert "mount your own disk" in await pool.check()
        assert not pool.file.path.exists()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with mount_image(tmp_path / "disk", "ext4", 1500) as mounted:
        yield mounted


def fill(path: Path, size_mib: int = 1 << 20) -> int:
    """Append to a file until it has grown by `size_mib`, or its disk is full. Return the MiB."""
    with path.open("ab", buffering=0) as file:
        for done_mib in range(size_mib):
            try:
                file.write(bytes(MIB))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                return done_mib
        os.fsync(file.fileno())
    return size_mib


async def test_pool_survives_full_machine_and_full_pool(
    disk: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(pool_module, "_SHRINK_DELAY_S", 3600)
    async with open_pooled_store(disk / "store") as store:
        pool, folder = store.pool, store.pool.root / "live"
        (spared,) = read_disks([disk], pool.file.measure_spare())
        assert spared.used_bytes < 128 * MIB
        await asyncio.to_thread(fill, disk / "filler")
        assert await asyncio.to_thread(fill, folder / "first", 50) == 50
        await asyncio.to_thread(fill, folder / "second")
        await pool.sync()
        assert (is_disk_full(folder), await pool.check()) == (True, "")

        (disk / "filler").unlink()
        await asyncio.to_thread(until, lambda: pool.file.measure_free_bytes() > 150 * MIB)
        assert await asyncio.to_thread(fill, folder / "second", 100) == 100
        assert not is_disk_full(folder)


async def test_pool_grows_to_the_reserve_and_shrinks(disk: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pool_module, "_SHRINK_DELAY_S", 0)
    async with open_pooled_store(disk / "store") as store:
        pool, large = store.pool, store.pool.root / "large"
        while not is_disk_full(pool.root):
            await asyncio.to_thread(fill, large, 20)
            await pool.adjust_size()
        assert large.stat().st_size > 800 * MIB
        assert shutil.disk_usage(disk).free >= reserve_bytes(disk)
        large.unlink()
        for _ in range(2):  # Otherwise the kernel frees the blocks only after 30 s.
            await asyncio.to_thread(run, "btrfs", "filesystem", "sync", pool.root)
        await asyncio.to_thread(until, lambda: pool.file.path.stat().st_size < 700 * MIB)
        assert await pool.check() == ""


async def test_measured_free_space_follows_a_writer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    async with open_pooled_store(tmp_path / "store") as store:
        pool, measure = store.pool, store.pool.file.measure_free_bytes
        # btrfs counts the writes by itself after each tenth of the pool, and at each commit.
        pool.free_bytes_max = 2048 * MIB
        await pool.adjust_size()
        monkeypatch.setattr(pool, "_adjust_size", lambda: None)
        run("mount", "-o", "remount,commit=3600", pool.root)
        run("fallocate", "-l", str(measure() - 400 * MIB), pool.root / "old")
        await pool.sync()
        for left_bytes in range(measure() - 40 * MIB, 100 * MIB, -40 * MIB):
            await asyncio.to_thread(fill, pool.root / "new", 40)
            await asyncio.to_thread(until, lambda left=left_bytes: measure() < 1.25 * left)


async def test_room_stays_the_same_during_a_resize(disk: Path, monkeypatch: pytest.MonkeyPatch):
    async with open_pooled_store(disk / "store") as store:
        file, resize, seen = store.pool.file, btrfs.resize, []

        def resize_and_measure(*arguments) -> None:
            seen.append(file.measure_usable_bytes())
            resize(*arguments)
            seen.append(file.measure_usable_bytes())

        monkeypatch.setattr(btrfs, "resize", resize_and_measure)
        monkeypatch.setattr(pool_module, "_SHRINK_DELAY_S", 0)
        store.pool.free_bytes_max = POOL_FREE_BYTES_DEFAULT
        await store.pool.adjust_size()
        assert await store.pool.give_way()
        assert max(seen) - min(seen) < 64 * MIB


def test_failed_shrink_leaves_the_free_space_usable(disk: Path):
    file = PoolFile(disk)
    file.create()
    file.mount()
    try:
        file.resize(1024 * MIB)
        run("fallocate", "-l", "500M", file.mount_point / "first")
        with pytest.raises(OSError, match="No space left"):
            file.resize(400 * MIB)
        run("fallocate", "-l", "300M", file.mount_point / "second")
    finally:
        file.release()


async def test_pool_shrinks_only_after_a_fast_writer(disk: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pool_module, "_SHRINK_DELAY_S", 0)
    async with open_pooled_store(disk / "store") as store:
        pool = store.pool
        pool.free_bytes_max = POOL_FREE_BYTES_DEFAULT
        await pool.adjust_size()
        grown_bytes, pool.free_bytes_max = pool.file.path.stat().st_size, 200 * MIB
        with monkeypatch.context() as patch:
            patch.setattr(pool_module, "_SHRINK_DELAY_S", 3600)
            patch.setattr(pool, "_measure_rate", lambda _: 1000 * MIB)
            await pool.adjust_size()
            assert pool.file.path.stat().st_size == grown_bytes
        pool._shrink_at = 0
        await pool.adjust_size()
        assert pool.file.path.stat().st_size < grown_bytes


async def test_image_and_fallocate_each_get_most_of_the_disk(disk: Path):
    def reserve(path: Path) -> bool:
        return not subprocess.run(["fallocate", "-l", "800M", path], check=False).returncode

    async with open_pooled_store(disk / "store") as store:
        pool = store.pool
        pool.free_bytes_max = POOL_FREE_BYTES_DEFAULT
        await pool.adjust_size()
        assert room_bytes(disk) < 700 * MIB
        assert await pool.give_way()
        assert room_bytes(disk) > 900 * MIB
        await asyncio.to_thread(until, lambda: reserve(pool.root / "large"))
        # The file's empty block groups still fill the pool.
        (pool.root / "large").unlink()
        assert await pool.give_way()
        assert room_bytes(disk) > 900 * MIB


async def test_pool_has_given_way_if_its_watcher_was_faster(disk: Path, monkeypatch):
    async with open_pooled_store(disk / "store") as store:
        pool, adjust_size = store.pool, store.pool.adjust_size
        pool.free_bytes_max = POOL_FREE_BYTES_DEFAULT
        await adjust_size()

        async def adjust_second():
            await adjust_size()
            await adjust_size()

        monkeypatch.setattr(pool, "adjust_size", adjust_second)
        assert await pool.give_way()
        assert room_bytes(disk) > 900 * MIB


async def test_holes_of_fstrim_are_filled(tmp_path: Path):
    async with open_pooled_store(tmp_path) as store:
        run("fstrim", store.pool.root)
        await store.pool.adjust_size()
        found = store.pool.file.path.stat()
        assert found.st_blocks * 512 >= found.st_size
