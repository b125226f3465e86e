"""Tests of how an agent reports its volumes."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.core.volumes import SCAN_MAX_S, SCAN_S

BY_HAND = api.NodeVolume(name="by-hand")


@pytest.fixture
def world(world):
    world.declares_volume = True
    return world


def reported(world) -> list[str]:
    """Return the names of the volumes that were last reported to the manager."""
    names: list[str] = []
    for message in world.manager.heard:
        kind = message.WhichOneof("kind")
        if kind in ("hello", "description"):
            told = message.hello.description if kind == "hello" else message.description
            assert told.hostname == "host1"
            names = [volume.name for volume in told.volumes]
    return names


def test_managers_know_a_volume_before_its_task_runs(world):
    world.assign("t1")
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING
    heard = world.manager.heard
    told = next(i for i, m in enumerate(heard) if m.description.volumes)
    assert heard[told].description.volumes[0] == api.NodeVolume(
        name="t1", service_id="svc-t1", slot=1
    )
    states = [u.status.state for m in heard[:told] for u in m.statuses.updates]
    assert api.TASK_STATE_RUNNING not in states


def test_restarted_agent_reports_all_volumes_in_hello(world):
    world.volumes["by-hand"] = BY_HAND
    world.crash()
    world.manager.heard.clear()
    world.start()
    world.settle()
    assert [v.name for v in world.manager.heard[0].hello.description.volumes] == ["by-hand"]


def test_manually_added_and_removed_volumes_are_noticed(world):
    world.volumes["by-hand"] = BY_HAND
    world.pass_time(SCAN_S + 1)
    assert reported(world) == ["by-hand"]
    world.volumes.clear()
    world.pass_time(SCAN_S + 1)
    assert reported(world) == []


def test_volume_removed_by_a_user_is_gone_immediately(world):
    world.volumes["by-hand"] = BY_HAND
    world.pass_time(SCAN_S + 1)
    del world.volumes["by-hand"]
    world.give(events.VolumesRemoved())
    world.settle()
    assert reported(world) == []


def test_volume_created_during_a_scan_is_kept(world):
    world.held = {effects.ListVolumes}
    world.pass_time(SCAN_S + 1)
    world.assign("t1")
    world.pass_time(1)
    world.pending.clear()
    world.give(events.VolumesListed([]))  # This scan began before the volume was created.
    assert reported(world) == ["t1"]


def test_failed_volume_scan_is_retried(world):
    world.held = {effects.ListVolumes}
    world.pass_time(SCAN_S + 1)
    world.pending.clear()
    world.give(events.VolumesListFailed("the engine is away"))
    assert "the engine is away" in world.of(effects.Warn)[-1].message
    world.volumes["by-hand"] = BY_HAND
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
