"""Tests for the rule by which a btrfs pool grows and shrinks."""

import os
from pathlib import Path

import pytest

from swarm.worker.volumes.pool.pool import SHARE, choose_share, plan_change
from swarm.worker.volumes.pool.pool_file import PoolFile

GIB = 1 << 30


@pytest.mark.parametrize(
    ("free_gib", "room_gib", "settled_gib"),
    [(0, 100, 20), (16, 100, 16), (29, 100, 29), (0, 10, 5), (10, 0, 7), (0, 0, 0)],
)
def test_pool_settles_near_half_of_the_free_space(free_gib: int, room_gib: int, settled_gib: int):
    free, room = free_gib * GIB, room_gib * GIB
    for _ in range(10):
        change = plan_change(free, room, 20 * GIB, SHARE)
        free, room = free + change, room - change
    assert (plan_change(free, room, 20 * GIB, SHARE), free // GIB) == (0, settled_gib)


def test_pool_never_takes_more_than_the_disks_room():
    assert plan_change(0, 10 << 20, GIB, SHARE) == 0


@pytest.mark.parametrize(
    ("gib_per_s", "total_gib", "share"),
    [(0, 2, 1 / 2), (-1, 2, 1 / 2), (1, 100, 1 / 2), (1, 8, 5 / 8), (1, 2, 7 / 8), (1, 0, 7 / 8)],
)
def test_fast_writer_gets_more_of_the_last_free_space(gib_per_s, total_gib, share):
    assert choose_share(gib_per_s * GIB, total_gib * GIB) == share


def test_wrapped_free_space_counts_as_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    # A real pool showed such a figure while a shrink was failing.
    usage = os.statvfs_result((4096, 4096, 1 << 18, 0, 2**52 - 46336, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: usage)
    assert PoolFile(tmp_path).measure_free_bytes() == 0
