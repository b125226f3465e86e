"""Tests of a task whose volume a container outside the cluster writes to."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES


@pytest.fixture
def world(world):
    world.declares_volume = True
    world.outside_writer_by_volume["t1"] = "old-db"
    return world


def test_task_waits_and_starts_soon_after_the_writer_stops(world):
    world.assign("t1")
    world.pass_time(100)
    assert world.status("t1").state == api.TASK_STATE_READY
    assert "container old-db writes to volume t1" in world.status("t1").err
    world.outside_writer_by_volume.clear()
    world.pass_time(1.5)
    assert (world.status("t1").state, world.status("t1").err) == (api.TASK_STATE_RUNNING, "")


def test_waiting_task_can_be_stopped(world):
    world.assign("t1")
    world.pass_time(2)
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(1)
    assert world.status("t1").never_started
    assert not world.status("t1").err


@pytest.mark.parametrize("labels", [{MULTI_WRITER.label: "true"}, {SHARED_VOLUMES.label: "t1"}])
def test_label_lets_the_task_start(world, labels):
    world.assign("t1", api.ServiceSpec(annotations=api.Annotations(labels=labels)))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_restarted_agent_adopts_its_running_task(world):
    world.outside_writer_by_volume.clear()
    world.assign("t1")
    world.pass_time(1)
    world.crash()
    world.outside_writer_by_volume["t1"] = "backup"
    world.start()
    world.pass_time(2)
    assert world.core.tasks["t1"].running
