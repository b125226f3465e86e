"""An agent starts no task on data that is in use, even if the managers tell it to."""

import pytest

from swarm import api
from swarm.model.services.settings import MULTI_WRITER
from swarm.worker.core import effects


@pytest.fixture
def world(world):
    """Return a world in which the task "old" writes to the volume "old"."""
    world.declares_volume = True
    world.assign("old")
    world.pass_time(1)
    return world


def assign(
    world, task_id: str, volume: str = "old", *, shares: bool = False, files_id: str = ""
) -> None:
    spec = api.ServiceSpec()
    spec.annotations.labels[MULTI_WRITER.label] = str(shares).lower()
    session, world.manager.session = world.manager.session, None
    task = world.assign(task_id, spec)  # Without a session, nothing is sent yet.
    task.volumes.add(name=volume, writable=True)
    task.files_id = files_id
    world.manager.session = session
    world.send_change([task])
    world.pass_time(1)


def list_started(world) -> list[str]:
    return [task_id for task_id, container in world.containers.items() if container.starts]


def test_task_waits_for_a_writer_that_the_managers_forgot(world):
    assign(world, "colocated")
    world.held = {effects.Stop}
    world.withdraw("old")
    assign(world, "new")
    assign(world, "cancelled")
    assign(world, "sharing", shares=True)
    assign(world, "unrelated", "other")
    assert list_started(world) == ["old", "colocated", "sharing", "unrelated"]
    world.want("cancelled", api.TASK_STATE_SHUTDOWN)
    world.release(effects.Stop)
    assert list_started(world) == ["colocated", "new", "sharing", "unrelated"]


def test_task_waits_for_the_container_whose_files_it_keeps(world):
    assign(world, "first", "a", shares=True, files_id="kept")
    world.held = {effects.Stop}
    world.withdraw("first")
    assign(world, "second", "b", shares=True, files_id="kept")
    assign(world, "unrelated", "c", files_id="other")
    assert list_started(world) == ["old", "first", "unrelated"]
    world.release(effects.Stop)
    assert "second" in list_started(world)


def test_cancelled_tasks_leave_room_for_other_starts(world):
    world.held = {effects.Stop}
    world.withdraw("old")
    for number in range(world.config.parallel_starts):
        assign(world, f"t{number}")
        world.want(f"t{number}", api.TASK_STATE_SHUTDOWN)
    world.release(effects.Stop)
    assign(world, "new")
    assert list_started(world) == ["new"]


def test_running_task_is_adopted_while_a_writer_stops(world):
    assign(world, "colocated")
    world.held = {effects.Stop}
    world.want("old", api.TASK_STATE_SHUTDOWN)
    world.pass_time(1)
    world.crash()
    world.start()
    world.pass_time(1)
    assert world.core.tasks["colocated"].running
