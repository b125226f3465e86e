"""Power cuts of a dataset's node and of its standby, while SQLite commits and copies run.

Each node's disk is an XFS that is shut down without a flush of its log. That loses the pool's
cache, and the unflushed writes to those blocks of the pool's file that were never written before.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import random
import sqlite3
import struct
import subprocess
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest

from swarm.host.background import cancel_and_wait
from swarm.worker.volumes.pool import btrfs
from tests.support.linux.disks import mount_image
from tests.support.needs import OCI, POOL, TRANSFERS, needs
from tests.support.volumes.nodes import StepNode, StepNodes
from tests.support.volumes.odd_files import describe_tree
from tests.support.volumes.standbys import find_copy, pair_up, send_copy
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS, *POOL)

CUTS = 10
_XFS_IOC_GOINGDOWN, _NOLOGFLUSH = 0x8004587D, 2


def content_of(number: int) -> bytes:
    return b"%10d" % number * 800


def write_orders(data: Path, time_by_commit: dict[int, int], over: threading.Event) -> None:
    """Write a file without fsync, and then commit its row. Record when each commit has ended."""
    with suppress(sqlite3.Error, OSError), closing(sqlite3.connect(data / "db")) as db:
        db.executescript("PRAGMA synchronous = EXTRA; CREATE TABLE IF NOT EXISTS orders (n)")
        while not over.wait(0.005):
            (data / str(number := time.time_ns() // 1000 % 10**10)).write_bytes(content_of(number))
            with db:
                db.execute("INSERT INTO orders VALUES (?)", [number])
            time_by_commit[number] = time.time_ns()


def read_orders(data: Path) -> set[int]:
    with closing(sqlite3.connect(data / "db")) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        db.execute("CREATE TABLE IF NOT EXISTS orders (n)")
        return {number for (number,) in db.execute("SELECT n FROM orders")}


def cut_power(disk: Path) -> None:
    descriptor = os.open(disk, os.O_RDONLY)
    fcntl.ioctl(descriptor, _XFS_IOC_GOINGDOWN, struct.pack("I", _NOLOGFLUSH))
    os.close(descriptor)


def remount_disk(disk: Path) -> None:
    """Mount the disk again, once the kernel has forgotten it and its pool."""
    subprocess.run(["umount", "--lazy", disk], check=True)
    # Other tests' mount namespaces may have copied these mounts. Removing the folder ends them too.
    disk.rmdir()
    disk.mkdir()
    until(lambda: not subprocess.check_output(["losetup", "-j", disk.with_suffix(".img")]))
    subprocess.run(["mount", "-o", "loop", disk.with_suffix(".img"), disk], check=True)


async def keep_copying(node: StepNode) -> None:
    while True:
        await send_copy(node)


@pytest.mark.parametrize("victim_name", ["node", "standby"])
async def test_power_cuts_lose_no_commit_and_no_copy(tmp_path: Path, victim_name: str):
    nodes = StepNodes(tmp_path)
    with mount_image(disk := tmp_path / victim_name, "xfs"):
        try:
            node, standby = await nodes.add("node"), await nodes.add("standby")
            await pair_up(node, standby)
            assert await send_copy(node) == ""
            for number in range(CUTS):
                await check_power_cut(node, standby, disk, random.Random(number).random())
        finally:
            await nodes.close()


async def check_power_cut(node: StepNode, standby: StepNode, disk: Path, delay_s: float) -> None:
    data, time_by_commit, over = node.folder_of("data"), dict[int, int](), threading.Event()
    writing = asyncio.create_task(asyncio.to_thread(write_orders, data, time_by_commit, over))
    copying = asyncio.create_task(keep_copying(node))
    try:
        await asyncio.to_thread(until, lambda: len(time_by_commit) > 20)
        await asyncio.sleep(delay_s)
        reported = standby.copies["d"]
        cut_power(disk)
    finally:
        over.set()
        await cancel_and_wait(copying)
        await writing
    for one in (node, standby):
        await one.stop_agent()
    node.events = asyncio.Queue()
    await asyncio.to_thread(remount_disk, disk)
    for one in (node, standby):
        await one.start_agent()
    await asyncio.to_thread(until, lambda: node.copies and standby.copies)

    copy = standby.copies["d"]
    assert copy.taken_at_ns >= reported.taken_at_ns
    assert await standby.run(take_over={"label": copy.label}) == ""
    taken = standby.store.data_of(standby.next_id, "data")
    orders = read_orders(taken)
    assert orders >= {number for number, at in time_by_commit.items() if at < copy.taken_at_ns}
    # The node's own power cut may have lost files without fsync, but a copy may not.
    for number in orders & time_by_commit.keys():
        assert (taken / str(number)).read_bytes() == content_of(number)
    btrfs.delete_subvolume(taken.parents[1])
    # The node's files may have changed only through the replay of btrfs's log.
    assert await send_copy(node) == ""
    assert describe_tree(find_copy(standby)) == describe_tree(data)
    assert read_orders(data) >= time_by_commit.keys()
