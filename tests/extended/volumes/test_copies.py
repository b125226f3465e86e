"""Copies to a standby under faults and attacks, with two real pools and mutual TLS."""

from __future__ import annotations

import asyncio
import errno
import math
import os
import shutil
import stat
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from swarm import api
from swarm.images.room import reserve_bytes
from swarm.worker.core import effects, events
from swarm.worker.volumes import full_volumes, places, stalls
from swarm.worker.volumes.pool import btrfs, checksums
from swarm.worker.volumes.pool.pool import Pool
from swarm.worker.volumes.pool.pool_file import measure_usable_bytes, room_bytes
from swarm.worker.volumes.sandbox import Sandbox, python_command
from swarm.worker.volumes.standby import copies, copy_sender, scrubber
from tests.support.linux.disks import mount_image
from tests.support.needs import OCI, POOL, TRANSFERS, needs
from tests.support.volumes.nodes import StepNode, StepNodes
from tests.support.volumes.odd_files import describe_tree
from tests.support.volumes.pools import damage_block
from tests.support.volumes.standbys import (
    STREAM_HEADER,
    encode,
    encode_subvol,
    find_copy,
    label_of,
    list_snapshots,
    open_stream,
    pair_up,
    read_error,
    send_copy,
    send_stream,
    start_copy,
    take_over,
    wait_for_copy,
)
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS, *POOL)

NAME = "0123456789abcdef"
MIB = 1 << 20


class Pair(NamedTuple):
    node: StepNode
    standby: StepNode
    data: Path


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[StepNodes]:
    made = StepNodes(tmp_path)
    yield made
    await made.close()


@pytest.fixture
async def pair(nodes: StepNodes) -> Pair:
    """Return two nodes after a first copy, whose file `file` has the text "first"."""
    node, standby = await nodes.add("node"), await nodes.add("standby")
    data = await pair_up(node, standby)
    (data / "file").write_text("first")
    assert await send_copy(node) == ""
    return Pair(node, standby, data)


async def wait_until(condition: Callable[[], object]) -> None:
    await asyncio.to_thread(until, condition)


def run_btrfs(*arguments: str | Path) -> None:
    subprocess.run(["btrfs", "-q", *arguments], check=True)


def is_incremental(standby: StepNode) -> bool:
    return any(btrfs.describe_subvolume(list_snapshots(standby)[0]).parent_uuid)


async def check_next_copy(pair: Pair) -> None:
    (pair.data / "file").write_text("next")
    assert await send_copy(pair.node) == ""
    assert describe_tree(find_copy(pair.standby)) == describe_tree(pair.data)
    assert len(list_snapshots(pair.node)) == 1


async def test_unchanged_copy_writes_to_no_pool(pair: Pair):
    def count_writes() -> list[str]:
        files = [node.store.pool.file.path for node in (pair.node, pair.standby)]
        listing = ["losetup", "--noheadings", "--output=NAME", "--associated"]
        devices = [Path(subprocess.getoutput(f"{' '.join(listing)} {file}")) for file in files]
        return [Path(f"/sys/block/{one.name}/stat").read_text().split()[6] for one in devices]

    for node in (pair.node, pair.standby):
        await node.store.pool.sync()
    before = count_writes()
    for _ in range(3):
        assert await send_copy(pair.node) == ""
    await pair.standby.store.pool.sync()
    assert count_writes() == before


@pytest.mark.parametrize("is_stored", [True, False])
async def test_copy_after_a_lost_answer_is_incremental(pair: Pair, monkeypatch, is_stored: bool):
    store_record = copies.CopyStore.store_record

    async def lose_answer(self: copies.CopyStore, record: api.CopyRecord) -> None:
        if is_stored:
            await store_record(self, record)
        pair.node.steps.perform_effect(effects.CancelCopy("d"))
        await asyncio.Event().wait()

    (pair.data / "other").write_text("second")
    with monkeypatch.context() as patch:
        patch.setattr(copies.CopyStore, "store_record", lose_answer)
        assert await send_copy(pair.node) == "The copy was cancelled."
    assert len(list_snapshots(pair.node)) == 2
    await check_next_copy(pair)
    assert is_incremental(pair.standby)


@pytest.fixture(autouse=True)
def keep_checksums(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the pools checksums on every kernel, because some tests damage a block."""
    monkeypatch.setattr(checksums, "are_checksums_unsafe", lambda: False)


def damage_copy(pair: Pair) -> Path:
    """Hide the snapshot that a stream starts from, change the data, and return the copy."""
    complete = find_copy(pair.standby)
    for value in ("false", "true"):
        run_btrfs("property", "set", "-f", complete.parents[1], "ro", value)
    (pair.data / "file").write_text("second")
    return complete


async def test_record_has_the_row_that_a_recovery_needs(pair: Pair):
    assert pair.standby.steps.list_copied_datasets() == [api.Dataset(id="d")]


async def test_step_makes_all_three_tries(pair: Pair):
    damage_copy(pair)
    copy = {"label": label_of(pair.node), "to": pair.standby.address}
    assert await pair.node.run(copy=copy) == ""
    assert (find_copy(pair.standby) / "file").read_text() == "second"


async def test_third_try_sends_everything(pair: Pair):
    complete = damage_copy(pair)
    for _ in range(2):
        assert "btrfs can't receive the copy" in await send_copy(pair.node)
        assert find_copy(pair.standby) == complete
    await check_next_copy(pair)
    assert not is_incremental(pair.standby)
    await check_next_copy(pair)
    assert is_incremental(pair.standby)


async def test_reflink_goes_back_to_the_old_node_as_a_change(pair: Pair):
    old, new, data = pair
    (data / "large").write_bytes(os.urandom(MIB))
    assert await send_copy(old) == ""
    data = await take_over(new)
    await pair_up(new, old)
    # btrfs-progs 6.2 can't clone from a snapshot that its own node has taken.
    await asyncio.to_thread(
        subprocess.check_call, ["cp", "--reflink=always", data / "large", data / "clone"]
    )
    (data / "large").unlink()
    assert await send_copy(new) == ""
    assert describe_tree(find_copy(old)) == describe_tree(data)


async def test_restarted_agents_report_their_copies(pair: Pair, monkeypatch):
    monkeypatch.setattr(copies, "RETRY_S", 0.05)
    copy, pool = pair.standby.copies["d"], pair.standby.store.pool
    btrfs.create_subvolume(pool.copies_of("d") / NAME)
    for node in (pair.node, pair.standby):
        await node.stop_agent()
    pool.file.release()
    away = pool.file.path.rename(pool.file.path.with_name("away"))
    for node in (pair.node, pair.standby):
        await node.start_agent()
    await wait_until(lambda: pair.node.copies)
    assert pair.node.copies == {"d": api.StandbyCopy(label={"dataset_id": "d"})}
    assert not pair.standby.copies
    away.rename(pool.file.path)
    await wait_until(lambda: pair.standby.copies and len(list_snapshots(pair.standby)) == 1)
    assert pair.standby.copies == {"d": copy}
    await check_next_copy(pair)
    assert is_incremental(pair.standby)


async def test_sender_waits_a_moment_for_the_standby(pair: Pair, monkeypatch):
    assigned = pair.standby.pairs.pop("d")
    with monkeypatch.context() as patch:
        patch.setattr(copy_sender, "ACCEPT_TIMEOUT_S", 1.0)
        assert "refuses: It isn't this data's standby" in await send_copy(pair.node)
    start_copy(pair.node)
    await asyncio.sleep(0.3)
    pair.standby.pairs["d"] = assigned
    assert (await wait_for_copy(pair.node)).error == ""
    await pair.standby.stop_agent()
    assert "can't be reached" in await send_copy(pair.node)


async def test_copy_is_not_recorded_after_a_reassignment(pair: Pair):
    copy = pair.standby.copies["d"]
    async with open_stream(pair.node, NAME) as call:
        del pair.standby.pairs["d"]
        await call.write(api.PipeRequest(data=STREAM_HEADER + encode_subvol(NAME) + encode("end")))
        await call.write(api.PipeRequest(is_copy_complete=True))
        assert "no longer accepts" in await read_error(call)
    assert pair.standby.copies["d"] == copy
    assert (find_copy(pair.standby) / "file").read_text() == "first"


@pytest.mark.parametrize("cause", ["newer stream", "takeover", "stall", "hangup"])
async def test_unfinished_stream_ends_and_leaves_nothing(pair: Pair, monkeypatch, cause: str):
    if cause == "stall":
        monkeypatch.setattr(stalls, "STALL_S", 2.0)
    async with open_stream(pair.node, NAME) as call:
        await call.write(api.PipeRequest(data=STREAM_HEADER + encode_subvol(NAME)))
        if cause != "stall":
            await wait_until(lambda: len(list_snapshots(pair.standby)) == 2)
        if cause == "newer stream":
            assert await send_copy(pair.node) == ""
        elif cause == "takeover":
            assert (await take_over(pair.standby) / "file").read_text() == "first"
        elif cause == "hangup":
            await call.done_writing()
        assert await read_error(call)
    assert (find_copy(pair.standby) / "file").read_text() == "first"


async def test_step_has_writes_that_a_running_copy_lacks(pair: Pair):
    (pair.data / "large").write_bytes(os.urandom(50 * MIB))
    start_copy(pair.node)
    await wait_until(lambda: len(list_snapshots(pair.node)) == 2 or not pair.node.events.empty())
    (pair.data / "file").write_text("last")
    assert (
        await pair.node.run(copy={"label": label_of(pair.node), "to": pair.standby.address}) == ""
    )
    assert (await wait_for_copy(pair.node)).error == ""
    assert (find_copy(pair.standby) / "file").read_text() == "last"


async def test_stuck_copies_starve_no_other_and_no_lease(pair: Pair, monkeypatch):
    store_record, stuck = copies.CopyStore.store_record, list[str]()

    async def hang(self: copies.CopyStore, record: api.CopyRecord) -> None:
        if record.copy.label.dataset_id != "d":
            stuck.append(record.copy.label.dataset_id)
            await asyncio.Event().wait()
        await store_record(self, record)

    monkeypatch.setattr(copies.CopyStore, "store_record", hang)
    for number in range(10):
        await pair_up(pair.node, pair.standby, f"other{number}")
        start_copy(pair.node, f"other{number}")
    await wait_until(lambda: len(stuck) == 10)
    await check_next_copy(pair)
    assert (await ask_until_granted(pair)).leases.generation_ids == ["g1"]


async def ask_until_granted(pair: Pair) -> events.LeasesGranted:
    request = api.Leases(request_number=7, generation_ids=["g1", "foreign"])
    while True:
        pair.node.steps.perform_effect(effects.AskStandby(pair.standby.address, request))
        with suppress(TimeoutError):
            event = await asyncio.wait_for(pair.node.events.get(), 3)
            assert isinstance(event, events.LeasesGranted)
            return event


async def test_first_ask_after_the_standbys_return_is_granted(pair: Pair):
    granted = await ask_until_granted(pair)
    leases = api.Leases(request_number=7, generation_ids=["g1"])
    assert granted == events.LeasesGranted(pair.standby.id, leases)
    await pair.standby.stop_agent()
    for _ in range(10):
        pair.node.steps.perform_effect(effects.AskStandby(pair.standby.address, leases))
        await asyncio.sleep(0.2)
    await pair.standby.start_agent()
    assert pair.node.events.empty()
    pair.node.steps.perform_effect(effects.AskStandby(pair.standby.address, leases))
    assert await pair.node.events.get() == granted


async def test_half_deleted_volume_is_only_deleted(pair: Pair, tmp_path: Path):
    (trash := pair.data.parents[1] / ".tmp-1").mkdir()
    (trash / "_data").mkdir()
    (spare := tmp_path / f"{places.SPARE_PREFIX}1").mkdir(mode=0o700)
    (trash / "link").symlink_to(spare)
    os.mkfifo(trash / ".pooled")
    assert await send_copy(pair.node) == ""
    assert pair.standby.copies["d"].volumes == ["data"]
    live = (await take_over(pair.standby)).parents[1]
    await wait_until(lambda: not (live / trash.name).exists())
    assert spare.exists()


async def test_subvolume_of_a_task_fails_the_copy(pair: Pair):
    btrfs.create_subvolume(pair.data / "inner")
    for _ in range(2):
        assert "created the btrfs subvolume data/inner," in await send_copy(pair.node)
    btrfs.delete_subvolume(pair.data / "inner")
    await check_next_copy(pair)


async def test_receiving_stops_before_the_pool_is_full(tmp_path: Path):
    nodes = StepNodes(tmp_path)
    with mount_image(tmp_path / "standby", "ext4"):
        try:
            node, standby = await nodes.add("node"), await nodes.add("standby")
            data = await pair_up(node, standby)
            (data / "file").write_text("first")
            assert await send_copy(node) == ""
            node.store.pool.file.resize(1024 * MIB)
            (data / "large").write_bytes(os.urandom(MIB) * 400)
            root, free_bytes = standby.store.pool.root, list[int]()
            start_copy(node)
            while node.events.empty():
                free_bytes.append(shutil.disk_usage(root).free)
                await asyncio.sleep(0.005)
            assert "too full" in (await wait_for_copy(node)).error
            assert min(free_bytes) > reserve_bytes(root) // 2
            assert (find_copy(standby) / "file").read_text() == "first"
            (data / "large").unlink()
            while "too full" in await send_copy(node):  # noqa: ASYNC110 - btrfs frees space later
                await asyncio.sleep(1)
            await check_next_copy(Pair(node, standby, data))
        finally:
            await nodes.close()


@pytest.mark.parametrize("new_mib", [0, 350])
async def test_dead_standby_keeps_no_deleted_files(tmp_path: Path, monkeypatch, new_mib: int):
    monkeypatch.setattr(copy_sender, "_MEASURING_SHARE", math.inf)
    nodes = StepNodes(tmp_path)
    with mount_image(tmp_path / "node", "ext4", 1200):
        try:
            node, standby = await nodes.add("node"), await nodes.add("standby")
            data = await pair_up(node, standby)
            await write_file(node, data / "old", 300)
            assert await send_copy(node) == ""
            del standby.pairs["d"]
            for _ in range(2):
                assert await send_copy(node)
                assert len(list_snapshots(node)) == 1
            (data / "old").unlink()
            await write_file(node, data / "new", new_mib)
            assert await send_copy(node)
            assert list_snapshots(node) == []
            await wait_until(lambda: room_bytes(data) > 400 * MIB)
            await pair_up(node, standby)
            await check_next_copy(Pair(node, standby, data))
        finally:
            await nodes.close()


@pytest.mark.parametrize("was_copied", [False, True])
async def test_slow_copy_keeps_no_deleted_files(tmp_path: Path, monkeypatch, was_copied: bool):
    async def crawl(*_: object) -> None:
        await asyncio.Event().wait()

    nodes = StepNodes(tmp_path)
    with mount_image(tmp_path / "node", "ext4", 1200):
        try:
            node, standby = await nodes.add("node"), await nodes.add("standby")
            data = await pair_up(node, standby)
            await write_file(node, data / "old", 400 * was_copied)
            assert await send_copy(node) == ""
            await write_file(node, data / "old", 400 * (not was_copied))
            (data / "file").write_text("changed")
            with monkeypatch.context() as patch:
                patch.setattr(copy_sender.CopySender, "_write_stream", crawl)
                start_copy(node)
                await wait_until(lambda: len(list_snapshots(node)) == 2)
                (data / "old").unlink()
                with suppress(OSError):
                    await write_file(node, data / "new", 600 * was_copied)
                assert "has given way" in (await wait_for_copy(node)).error
            # The next copy can start from the last one, unless that has the deleted file.
            assert len(list_snapshots(node)) == (not was_copied)
            (data / "new").touch()  # A write that finds no room changes the mtime only in memory.
            # The writer has got all of its room, or only some, if the copy gave way too late.
            written = (data / "new").stat().st_size
            await wait_until(lambda: measure_usable_bytes(data) + written > 760 * MIB)
            await check_next_copy(Pair(node, standby, data))
        finally:
            await nodes.close()


async def test_full_volume_is_reported_until_it_has_room(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(full_volumes, "_STEADY_S", 0)
    nodes, seen = StepNodes(tmp_path), asyncio.Queue[events.Event]()
    with mount_image(tmp_path / "node", "ext4", 700):
        node = await nodes.add("node")
        watching = asyncio.create_task(full_volumes.watch_volumes(node.inventory, seen.put_nowait))
        try:
            await node.use_pool()
            data = node.create_volume("data")
            node.dataset.volumes[0].users.add(service="db", writes=True)
            while seen.empty():
                with suppress(OSError):
                    await write_file(node, data / "runaway", 50)
                await asyncio.sleep(0.2)
            assert await seen.get() == events.VolumesFilled({"g1": "data"})
            (data / "runaway").unlink()
            await node.store.pool.reclaim_space()
            assert await seen.get() == events.VolumesFilled({})
        finally:
            watching.cancel()
            await nodes.close()


async def test_older_kernel_sheds_the_checksums_of_a_copy(pair: Pair, monkeypatch):
    node, standby, data = pair
    assert checksums.has_checksummed_files(list_snapshots(standby)[0])
    monkeypatch.setattr(checksums, "are_checksums_unsafe", lambda: True)
    for one in (node, standby):  # The next agent finds the pool mounted.
        await one.stop_agent()
        await Pool(one.store.root, one.store.pool.free_bytes_max).open()
        await one.start_agent()
        options = subprocess.getoutput(f"findmnt -no OPTIONS {one.store.pool.root}").split(",")  # noqa: ASYNC221
        assert {"nodatasum", "flushoncommit", "noatime"} <= {*options}
    parents: list[bytes] = []
    for text in ("second", "third"):
        (data / text).write_text(text)
        assert await send_copy(node) == ""
        assert not checksums.has_checksummed_files(list_snapshots(standby)[0])
        parents.append(btrfs.describe_subvolume(list_snapshots(standby)[0]).parent_uuid)
    # Only the first copy has sent everything.
    assert [any(uuid) for uuid in parents] == [False, True]
    live = node.store.pool.live_of("g1")
    found = [btrfs.has_checksums(live, (data / name).stat().st_ino) for name in ("file", "second")]
    assert found == [True, False]
    assert describe_tree(await take_over(standby)) == describe_tree(data)


async def test_full_standby_gives_up_its_copy_only_if_that_helps(tmp_path: Path):
    nodes = StepNodes(tmp_path)
    with mount_image(tmp_path / "standby", "ext4", 800):
        try:
            node, standby = await nodes.add("node"), await nodes.add("standby")
            data = await pair_up(node, standby)
            await write_file(node, data / "old", 300)
            assert await send_copy(node) == ""
            await write_file(node, data / "new", 350)
            for lacks_room in (False, True, True):
                assert "too full" in await send_copy(node)
                assert standby.copies["d"].lacks_room == lacks_room
                assert (find_copy(standby) / "old").exists()
            (data / "old").unlink()
            while "too full" in await send_copy(node):  # noqa: ASYNC110 - btrfs frees space later
                await asyncio.sleep(1)
            await check_next_copy(Pair(node, standby, data))
            assert not standby.copies["d"].lacks_room
        finally:
            await nodes.close()


async def write_file(node: StepNode, path: Path, size_mib: int) -> None:
    """Append to a file slowly enough for the pool to grow."""
    for _ in range(size_mib // 50):
        await node.store.pool.adjust_size()
        with path.open("ab") as file:
            file.write(os.urandom(MIB) * 50)
        await node.store.pool.sync()


async def damage_contract(pair: Pair, victim: StepNode) -> None:
    (pair.data / "contract").write_bytes(b"a contract " * 100_000)
    assert await send_copy(pair.node) == ""
    damage_block(victim.store.pool.file.path, b"a contract ")


async def test_move_replaces_a_damaged_copy(pair: Pair):
    await damage_contract(pair, pair.standby)
    assert await pair.standby.run(fetch_images={}, scrubbed_dataset_id="d") == ""
    await pair.standby.stop_agent()
    await pair.standby.start_agent()
    await wait_until(lambda: pair.standby.copies)
    assert pair.standby.copies["d"].is_damaged
    assert await send_copy(pair.node) == ""
    assert not pair.standby.copies["d"].is_damaged
    assert describe_tree(await take_over(pair.standby)) == describe_tree(pair.data)


async def test_failed_read_names_the_file_until_it_is_gone(pair: Pair, monkeypatch):
    for name in ("_POLL_S", "_RETRY_S", "_REST_FACTOR"):
        monkeypatch.setattr(scrubber, name, 0.05)
    await damage_contract(pair, pair.node)
    await pair.node.stop_agent()
    await pair.node.start_agent()
    with (pair.data / "contract").open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        with pytest.raises(OSError, match="Input/output error"):
            file.read()
    damaged = events.PoolScrubbed({"g1": "data/contract"})
    assert await pair.node.events.get() == damaged
    (pair.data / "contract").unlink()
    while (event := await pair.node.events.get()) == damaged:
        pass
    assert event == events.PoolScrubbed({})


async def test_weekly_scrub_finds_a_damaged_copy(pair: Pair, monkeypatch):
    await damage_contract(pair, pair.standby)
    monkeypatch.setattr(scrubber, "_POLL_S", 0.05)
    os.utime(pair.standby.store.root / ".pool.made", (0, 0))
    await pair.standby.stop_agent()
    await pair.standby.start_agent()
    await wait_until(lambda: any(copy.is_damaged for copy in pair.standby.copies.values()))


def write_to(path: str) -> bytes:
    return encode("write", path=path, file_offset=0, data=b"evil")


def list_attacks(complete: str, victim: Path, live: Path) -> dict[str, list[bytes]]:
    """Map a name to a stream. `victim` is a file in `live`, which is another dataset."""
    begin, own = encode_subvol(NAME), f"../{complete}/data/_data/file"
    outside = f"{'../' * 30}{victim}"
    source = {"clone_uuid": btrfs.describe_subvolume(live).uuid, "clone_ctransid": 1}
    clone = {"file_offset": 0, "clone_offset": 0, "clone_len": 0, "clone_path": "data/_data/file"}
    device = {"mode": stat.S_IFBLK | 0o666, "rdev": 7 << 8}
    make_file, make_entry = encode("mkfile", path="f"), encode("mkdir", path="data")
    return {
        "traversal": [begin, write_to(outside)],
        "traversal to the copy": [begin, write_to(own)],
        "symlink": [begin, encode("symlink", path="l", path_link=str(victim)), write_to("l")],
        "link": [begin, encode("link", path="l", path_link=outside), write_to("l")],
        "link to the copy": [begin, encode("link", path="l", path_link=own), write_to("l")],
        "rename": [begin, encode("rename", path=outside, path_to="stolen")],
        "rename of the copy": [begin, encode("rename", path=f"../{complete}", path_to="../gone")],
        "unlink": [begin, encode("unlink", path=own)],
        "clone": [begin, make_file, encode("clone", path="f", **source, **clone)],
        "snapshot": [encode("snapshot", path=NAME, uuid=bytes(16), ctransid=1, **source)],
        "device": [begin, encode("mknod", path="disk", **device), write_to("disk")],
        "xattr": [begin, encode("set_xattr", path=own, xattr_name="user.a", xattr_data="b")],
        "chmod": [begin, encode("chmod", path=outside, mode=0o4777)],
        "other name": [encode_subvol("f" * 16)],
        "name of the copy": [encode_subvol(complete), write_to("data/_data/file")],
        "link as the snapshot": [
            encode_subvol("other"),
            encode("symlink", path=f"../{NAME}", path_link=complete),
        ],
        "hidden subvolume": [
            begin,
            encode("mkdir", path="../folder"),
            encode("rename", path=f"../{NAME}", path_to="../folder/hidden"),
        ],
        "link as a volume": [begin, encode("symlink", path="data", path_link=str(live / "data"))],
        "link as its data": [
            begin,
            make_entry,
            encode("symlink", path="data/_data", path_link="/"),
        ],
        "file as its data": [begin, make_entry, encode("mkfile", path="data/_data")],
    }


async def test_hostile_streams_change_nothing(pair: Pair):
    node, standby, _ = pair
    (victim := await pair_up(standby, node, "own") / "file").write_text("secret")
    assert await send_copy(standby, "own") == ""
    (complete,), (sent,) = list_snapshots(standby), list_snapshots(standby, "own")
    pool = standby.store.pool.root
    before = standby.copies["d"], describe_tree(complete), describe_tree(pool / "live")
    for name, commands in list_attacks(complete.name, victim, sent).items():
        error = await send_stream(node, NAME, *commands)
        assert error, name
        assert "not present" not in error, "the stream is malformed"
        assert list_snapshots(standby) == [complete], name
        after = standby.copies["d"], describe_tree(complete), describe_tree(pool / "live")
        assert after == before, name
    for name in ("", "..", "../../live/own"):
        assert "out of order" in await send_stream(node, name, encode_subvol(name))
    # The same encoding makes a valid copy, so the streams above have failed for their content.
    folders = [encode("mkdir", path=path) for path in ("data", "data/_data")]
    assert await send_stream(node, NAME, encode_subvol(NAME), *folders) == ""
    await check_next_copy(pair)


async def test_receiver_has_no_mounts_or_other_ioctls(pair: Pair):
    script = """
import ctypes, fcntl, os
libc = ctypes.CDLL(None, use_errno=True)
def show(result):
    print(result, ctypes.get_errno())
show(libc.mount(b"none", b"/copies", b"tmpfs", 0, None))
show(libc.umount2(b"/copies", 2))
show(libc.unshare(0x20000))
show(libc.setns(0, 0))
name = ctypes.create_string_buffer(bytes(8) + os.listdir(b"/copies")[0], 4096)
show(libc.ioctl(os.open("/copies", os.O_RDONLY), 0x5000940F, name))
"""
    folder, lines = pair.standby.store.pool.copies_of("d"), list[bytes]()
    sandbox = Sandbox(writable={"/copies": folder}, admin_ioctls=btrfs.RECEIVE_IOCTLS)
    python = python_command("")[0]
    assert await sandbox.run([python, "-c", script], on_output=lines.append) == (0, [])
    assert lines == [b"-1 %d\n" % errno.ENOSYS] * 5
