"""An agent whose machine shuts down, or has restarted."""

import pytest

from swarm import api
from swarm.model.services.containers import new_container_spec
from swarm.worker.core import effects, events


def start_task(world, spec: api.ServiceSpec | None = None) -> None:
    world.assign("t1", spec)
    world.pass_time(1)


def start_agent(world, boot: str) -> None:
    world.boot = boot
    world.start()
    world.pass_time(1)


def outcome(world) -> tuple[int, str]:
    return world.status("t1").state, world.status("t1").err


def test_managers_may_take_the_traffic_away_first(world):
    start_task(world)
    world.give(events.ShutDown())
    world.pass_time(1)
    (condition,) = [one for said in world.manager.heard for one in said.description.conditions]
    assert condition.kind == api.CONDITION_KIND_SHUTDOWN
    assert not world.of(effects.Stop)
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(0.5)
    assert world.manager.heard[-1].HasField("goodbye")
    assert "t1" in world.containers, "its log stays"


@pytest.mark.parametrize("has_manager", [True, False])
def test_task_gets_its_grace_period_without_an_eviction(world, has_manager):
    spec = api.ServiceSpec()
    spec.task.container.stop_grace_period_ns = 180 * 10**9
    start_task(world, spec)
    world.manager_up, world.held = has_manager, {effects.Stop}
    world.crash()
    start_agent(world, "first")
    world.give(events.ShutDown())
    world.pass_time(170)
    assert [stop.grace_s for stop in world.of(effects.Stop)] == [180]
    assert not world.of(effects.AllStopped)
    world.exit("t1", 0)
    world.pass_time(1)
    assert world.of(effects.AllStopped)
    assert world.saved_state("t1") == api.TASK_STATE_SHUTDOWN


def test_task_that_arrives_in_a_shutdown_waits_for_the_boot(world):
    start_task(world)
    world.give(events.ShutDown())
    world.assign("t2")
    world.pass_time(5)
    assert world.of(effects.AllStopped)
    assert "t2" not in world.containers
    world.crash()
    start_agent(world, "second")
    assert world.status("t2").state == api.TASK_STATE_RUNNING


def test_agent_crash_in_a_shutdown_completes_no_job(world):
    start_task(world)
    world.crash()
    world.exit("t1", 0)
    world.start()
    world.give(events.ShutDown())
    world.pass_time(1)
    assert world.saved_state("t1") == api.TASK_STATE_SHUTDOWN


@pytest.mark.parametrize("exit_code", [None, 0, 255])
def test_task_says_that_its_machine_restarted(world, exit_code):
    start_task(world)
    world.crash()
    world.exit("t1", exit_code)
    start_agent(world, "second")
    assert world.status("t1").container.exit_code == (exit_code or 0)
    assert outcome(world) == (api.TASK_STATE_SHUTDOWN, "its machine restarted")


def test_restart_of_the_machine_counts_only_once(world):
    world.crash()
    start_agent(world, "second")
    start_task(world)
    world.crash()
    world.exit("t1", 0)
    start_agent(world, "second")
    assert outcome(world) == (api.TASK_STATE_COMPLETE, "")


def test_container_of_an_outside_engine_survives_a_boot(world):
    start_task(world)
    world.crash()
    start_agent(world, "second")
    assert outcome(world) == (api.TASK_STATE_RUNNING, "")


def test_container_without_restart_is_not_run_again(world):
    start_task(world, new_container_spec())
    world.give(events.ShutDown())
    world.pass_time(5)
    assert outcome(world) == (api.TASK_STATE_FAILED, "its machine shut down")


def test_full_disk_does_not_delay_a_shutdown(world):
    start_task(world)
    world._do_Save = lambda _: events.SaveFailed("the disk is full")
    world.give(events.ShutDown())
    world.pass_time(5)
    assert world.of(effects.AllStopped)
    assert outcome(world) == (api.TASK_STATE_SHUTDOWN, "its machine shut down")


def test_created_container_is_replaced_after_a_power_cut(world):
    world.assign("t1", new_container_spec(), desired=api.TASK_STATE_READY)
    world.pass_time(1)
    world.crash()
    start_agent(world, "second")
    assert outcome(world) == (api.TASK_STATE_SHUTDOWN, "its machine restarted")


def test_container_that_a_boot_removed_is_no_failure(world):
    start_task(world)
    world.crash()
    world.containers.clear()
    start_agent(world, "second")
    assert outcome(world) == (api.TASK_STATE_SHUTDOWN, "its machine restarted")


def test_shutdown_waits_for_a_disk_that_works_again(world):
    world.assign("t1")
    world.answer(effects.Save, events.SaveFailed("the disk is full"))
    world.pass_time(2)
    world.send_info(heartbeat_period_ns=60 * 10**9)
    world.held = {effects.Save}
    world.give(events.ShutDown())
    world.pass_time(10)
    assert world.of(effects.Stop)
    assert not world.of(effects.AllStopped)
    world.release(effects.Save)
    assert world.of(effects.AllStopped)


def test_shutdown_waits_for_an_orphaned_container(world):
    start_task(world)
    world.crash()
    world.rows.clear()
    world.manager.tasks.clear()
    world.held = {effects.Stop}
    start_agent(world, "first")
    world.give(events.ShutDown())
    assert not world.of(effects.AllStopped)
    world.release(effects.Stop)
    assert world.of(effects.AllStopped)
