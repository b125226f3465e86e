"""Tests of how an agent reports the volumes that are outside the cluster."""

from __future__ import annotations

from swarm.worker.core import effects, events
from swarm.worker.core.data.volumes import SCAN_MAX_S, SCAN_S


def reported(world) -> list[str]:
    """Return the names of the volumes that were last reported to the manager."""
    names: list[str] = []
    for message in world.manager.heard:
        kind = message.WhichOneof("kind")
        if kind in ("hello", "description"):
            told = message.hello.description if kind == "hello" else message.description
            assert told.hostname == "host1"
            names = list(told.outside_volumes)
    return names


def test_restarted_agent_reports_all_volumes_in_hello(world):
    world.outside_volumes.add("by-hand")
    world.crash()
    world.manager.heard.clear()
    world.start()
    world.settle()
    assert world.manager.heard[0].hello.description.outside_volumes == ["by-hand"]


def test_manually_added_and_removed_volumes_are_noticed(world):
    world.outside_volumes.add("by-hand")
    world.pass_time(SCAN_S + 1)
    assert reported(world) == ["by-hand"]
    world.outside_volumes.clear()
    world.pass_time(SCAN_S + 1)
    assert reported(world) == []


def test_volume_removed_by_a_user_is_gone_immediately(world):
    world.outside_volumes.add("by-hand")
    world.pass_time(SCAN_S + 1)
    world.outside_volumes.clear()
    world.give(events.VolumesRemoved())
    world.settle()
    assert reported(world) == []


def test_failed_volume_scan_is_retried(world):
    world.held = {effects.ListVolumes}
    world.pass_time(SCAN_S + 1)
    world.pending.clear()
    world.give(events.VolumesListFailed("the engine is away"))
    assert "the engine is away" in world.of(effects.Warn)[-1].message
    world.outside_volumes.add("by-hand")
    world.release(effects.ListVolumes)
    world.pass_time(SCAN_S + 1)
    assert reported(world) == ["by-hand"]


def test_slow_volume_scans_run_less_often(world):
    world.held = {effects.ListVolumes}
    world.pass_time(SCAN_S + 1)
    world.now += 1
    world.release(effects.ListVolumes)
    looks = len(world.of(effects.ListVolumes))
    world.pass_time(SCAN_MAX_S - 1)
    assert len(world.of(effects.ListVolumes)) == looks
    world.pass_time(2)
    assert len(world.of(effects.ListVolumes)) == looks + 1


def test_volume_removed_during_a_scan_causes_one_more_scan(world):
    world.held = {effects.ListVolumes}
    world.pass_time(SCAN_S + 1)
    world.give(events.VolumesRemoved())
    world.pass_time(1)
    assert len(world.of(effects.ListVolumes)) == 1
    world.release(effects.ListVolumes)
    assert len(world.of(effects.ListVolumes)) == 2
    world.pass_time(SCAN_S)
    assert len(world.of(effects.ListVolumes)) == 3
