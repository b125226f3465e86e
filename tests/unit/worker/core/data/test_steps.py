"""An agent checks again what the managers have checked, before it runs a step."""

import pytest

from swarm import api
from swarm.model.limits import STEP_STALL_S
from swarm.worker.core import effects, events

DATASET = api.Dataset(node_id="node1", generation={"id": "g1", "incarnation": 1})
VOLUMES = [api.TaskVolume(name="data", generation_id="g1")]
ACTIONS = {
    "back_up": {"back_up": {}},
    "send": {"send": {}},
    "import": {"import_files": {}, "next_id": "g2"},
    "last send": {"send": {"is_last": True}},
    "last import": {"import_files": {"is_last": True}, "next_id": "g2"},
}
LAST = {"last send", "last import"}


@pytest.fixture
def world(world):
    send_steps(world)
    return world


def a_step(key: str, generation_id: str = "g1") -> api.VolumeStep:
    return api.VolumeStep(id=key, transfer_id="t", generation_id=generation_id, **ACTIONS[key])


def send_steps(world, *steps: api.VolumeStep) -> None:
    world.send_data(datasets=[DATASET], steps=steps, working_ids=["t", "g2"] if steps else [])


def find_waiting(world, generation_id: str = "g1") -> set[str]:
    """Assign each kind of step, and return the kinds that don't start."""
    send_steps(world, *(a_step(key, generation_id) for key in ACTIONS))
    return set(ACTIONS) - {run.step.id for run in world.of(effects.RunStep)}


def test_step_waits_for_a_cancelled_one_on_its_data(world) -> None:
    send_steps(world, a_step("send"))
    send_steps(world, a_step("last send"))
    assert (len(world.of(effects.RunStep)), world.of(effects.CancelStep)[0].step_id) == (1, "send")
    world.give(events.StepEnded(api.StepResult(step_id="send", error="cancelled")))
    assert world.of(effects.RunStep)[-1].step.id == "last send"
    assert not world.description().step_results


def test_cancelled_step_doesnt_delay_one_on_other_data(world) -> None:
    send_steps(world, a_step("send"))
    send_steps(world, a_step("import", ""))
    assert world.of(effects.RunStep)[-1].step.id == "import"


def test_first_pass_keeps_no_task_from_starting(world) -> None:
    send_steps(world, a_step("send"), a_step("last import", ""))
    world.assign("db", volumes=VOLUMES)
    world.settle()
    assert world.containers["db"].starts


def test_working_files_stay_until_their_step_has_ended(world) -> None:
    send_steps(world, a_step("import"))
    world.generations |= dict.fromkeys(["t", "g2"], events.StoredGeneration())
    world.give(events.VolumesRemoved())
    send_steps(world)
    assert sorted(world.generations) == ["g1", "g2", "t"]
    world.give(events.StepEnded(api.StepResult(step_id="import")))
    world.settle()
    assert sorted(world.generations) == ["g1"]


def test_last_pass_waits_for_the_tasks_of_its_generation(world) -> None:
    world.assign("db", volumes=VOLUMES)
    world.assign("other")
    world.settle()
    assert find_waiting(world) == LAST
    world.exit("db", 0)
    assert not find_waiting(world)


def test_last_pass_waits_for_a_writer_of_its_source(world) -> None:
    world.declares_volume = True
    world.assign("db")
    world.settle()
    send_steps(world, api.VolumeStep(id="i", import_files={"source": "db", "is_last": True}))
    assert not world.of(effects.RunStep)
    world.exit("db", 0)
    assert world.of(effects.RunStep)


def test_task_waits_for_the_last_pass(world) -> None:
    send_steps(world, a_step("last send"))
    world.assign("db", volumes=VOLUMES)
    world.pass_time(1)
    assert not world.containers
    world.give(events.StepEnded(api.StepResult(step_id="last send")))
    world.settle()
    assert world.containers["db"].starts


def test_steps_wait_for_containers_that_the_agent_forgot(world) -> None:
    world.assign("forgotten")
    world.settle()
    world.crash()
    world.rows.clear()
    world.manager.tasks.clear()
    world.held = {effects.ListRuntime, effects.Stop}
    world.start()
    world.settle()
    assert find_waiting(world) == set(ACTIONS)
    world.release(effects.ListRuntime)
    assert find_waiting(world) == LAST
    world.release(effects.Stop)
    assert not find_waiting(world)


def test_generation_is_built_only_after_the_order_is_saved(world) -> None:
    world.held = {effects.Save}
    assert find_waiting(world) == {"import", "last import"}
    world.answer(effects.Save, events.SaveFailed("the disk is full"))
    assert find_waiting(world) == {"import", "last import"}


def test_step_that_cannot_begin_fails_after_a_while(world) -> None:
    assert find_waiting(world, "unknown") == set(ACTIONS)
    world.pass_time(STEP_STALL_S - 1)
    assert not world.description().step_results
    world.pass_time(2)
    errors = [result.error for result in world.description().step_results]
    assert errors == ["The node can't begin, because its volumes aren't ready."] * len(ACTIONS)


def test_step_runs_once_and_reports_until_it_is_withdrawn(world) -> None:
    step, result = a_step("back_up"), api.StepResult(step_id="back_up", error="timeout")
    send_steps(world, step)
    world.assign("unrelated")
    world.give(events.StepEnded(result))
    send_steps(world, step)
    assert list(world.description().step_results) == [result]
    assert len(world.of(effects.RunStep)) == 1
    send_steps(world)
    assert not world.description().step_results
