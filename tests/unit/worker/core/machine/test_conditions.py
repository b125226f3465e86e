"""Tests of how an agent turns measurements into its node's conditions."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.worker.core import events
from swarm.worker.core.events import DiskUse, Supply
from swarm.worker.core.machine.conditions import STEADY_S, Conditions

MIB, GIB = 1 << 20, 1 << 30
NONE, AVOID, BLOCK = api.ConditionEffect.values()
PLENTY = Supply(GIB, GIB)


def disk(free: int, total: int = 100 * GIB, inodes: Supply = PLENTY) -> DiskUse:
    return DiskUse("/state", Supply(free, total), inodes)


def effects_of(conditions: Conditions) -> list[int]:
    return [condition.effect for condition in conditions.reported]


@pytest.mark.parametrize(
    ("use", "expected"),
    [
        (disk(90 * MIB, 100 * MIB), []),
        (disk(0, 100 * MIB), [BLOCK]),
        (disk(5 * GIB), []),
        (disk(GIB), [AVOID]),
        (disk(100 * MIB), [BLOCK]),
        (disk(50 * GIB, inodes=Supply(3, 1_000_000)), [BLOCK]),
        (disk(50 * GIB, inodes=Supply(0, 0)), []),  # btrfs doesn't count inodes.
        (disk(50 * GIB)._replace(is_read_only=True), [BLOCK]),
    ],
)
def test_disk_is_judged_by_amount_and_by_percentage(use, expected):
    conditions = Conditions()
    conditions.ingest_disks([disk(50 * GIB), use], 0, can_save=True)
    assert effects_of(conditions) == expected


@pytest.mark.parametrize("amounts", [(0, 50 * GIB), (127 * MIB, *[140 * MIB] * 30)])
def test_disk_that_hovers_around_its_limit_is_reported_once(amounts):
    conditions, changes = Conditions(), 0
    for second, free in enumerate(amounts * 20):
        conditions.ingest_disks([disk(free)], second, can_save=True)
        changes, conditions.changed = changes + conditions.changed, False
    assert changes == 1


def test_condition_ends_after_a_good_while():
    conditions = Conditions()
    conditions.ingest_disks([disk(0)], 0, can_save=True)
    conditions.ingest_disks([disk(50 * GIB)], 1, can_save=True)
    assert conditions.reported
    conditions.ingest_disks([disk(50 * GIB)], 1 + STEADY_S, can_save=True)
    assert not conditions.reported


@pytest.mark.parametrize(
    ("ingest", "effect"),
    [
        (lambda conditions, now: conditions.ingest_disks([], now, can_save=False), BLOCK),
        (lambda conditions, now: conditions.ingest_memory(Supply(MIB, 8 * GIB), now), AVOID),
        (lambda conditions, now: conditions.ingest_runtime("Docker is away", now), BLOCK),
        (lambda conditions, now: conditions.ingest_network("nft failed", [], now), AVOID),
        (lambda conditions, now: conditions.ingest_network("", ["a", "b"], now), AVOID),
        (lambda conditions, now: conditions.ingest_network("", ["a"], now), NONE),
        (lambda conditions, now: conditions.ingest_clock(-(10**11), now), NONE),
    ],
)
def test_other_problems_are_reported_only_if_they_last(ingest, effect):
    conditions = Conditions()
    ingest(conditions, 0)
    assert not conditions.reported
    ingest(conditions, STEADY_S)
    assert effects_of(conditions) == [effect]


def test_manager_hears_of_a_full_disk_once(world):
    world.pass_time(1)
    for free in (3, 2, 1):
        world.give(events.MachineMeasured([disk(free)], PLENTY))
    world.pass_time(1)
    (told,) = [each.description for each in world.manager.heard if each.description.conditions]
    assert told.hostname == "host1"
    assert told.conditions[0].message == "has a full disk (under 128MiB free at /state)"


def test_manager_hears_that_containers_lack_apparmor(world):
    world.give(events.MachineMeasured([], PLENTY, has_apparmor_failed=True))
    world.pass_time(1)
    (condition,) = world.description().conditions
    assert (condition.kind, condition.effect) == (api.CONDITION_KIND_APPARMOR, 0)


def test_clock_is_compared_with_the_answers_to_heartbeats(world):
    for _ in range(2):
        world.pass_time(STEADY_S)
        world.give(events.Received(world.manager.session, api.ManagerMessage(sent_at_ns=1)))
    world.pass_time(1)
    (told,) = [each.description for each in world.manager.heard if each.description.conditions]
    assert told.conditions[0].message == "has a clock that is over 5 s ahead of a manager's"
