"""An agent checks again what the managers have checked, before it replaces a volume."""

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.core.steps import Steps

RECEIVE = api.VolumeStep(id="r", transfer_id="t", volumes=["data"], receive=api.ReceiveStep())
INSTALL = api.VolumeStep(id="i", transfer_id="t", volumes=["data"], install=api.InstallStep())


def assign(steps: Steps, *assigned: api.VolumeStep) -> list[effects.Effect]:
    return steps.assign(api.VolumeSteps(steps=assigned, transfer_ids=["t"] * bool(assigned)))


def test_install_waits_for_the_receiver_to_end_and_for_the_disk() -> None:
    steps = Steps()
    assign(steps, RECEIVE)
    assert effects.RunStep(RECEIVE) in steps.start_steps([], is_saved=True)
    assert assign(steps, INSTALL) == [effects.CancelStep("r")]
    assert not steps.start_steps([], is_saved=True)

    steps.end_step(api.StepResult(step_id="r", error="cancelled"))
    assert not steps.results
    assert not steps.start_steps([], is_saved=False)
    assert steps.start_steps([], is_saved=True) == [effects.RunStep(INSTALL)]
    assert steps.locked_volumes == {"data"}


def test_files_of_a_withdrawn_transfer_stay_until_its_step_has_ended() -> None:
    steps = Steps()
    assign(steps, INSTALL)
    steps.start_steps([], is_saved=True)
    assign(steps)
    assert not steps.start_steps([], is_saved=True)
    steps.end_step(api.StepResult(step_id="i"))
    assert steps.start_steps([], is_saved=True) == [effects.KeepTransferFiles([])]


def test_backup_passes_each_barrier_once_and_knows_its_own_pause() -> None:
    steps, resume = Steps(), api.BACKUP_STAGE_RESUME

    def open_barrier(stage: api.BackupStage.ValueType, pause_id: str = "") -> list[effects.Effect]:
        back_up = api.BackUpStep(barrier=api.BackupBarrier(stage=stage, pause_id=pause_id))
        assign(steps, api.VolumeStep(id="b", transfer_id="t", back_up=back_up))
        return steps.start_steps([], is_saved=True)

    open_barrier(api.BACKUP_STAGE_PAUSE)
    for known_id in ("own", "of an earlier agent"):
        steps.record_wait("b", api.BackupBarrier(stage=resume, pause_id="own"))
        assert [(one.step_id, one.awaited.pause_id) for one in steps.results] == [
            ("b.barrier", "own")
        ]
        assert not open_barrier(api.BACKUP_STAGE_PAUSE)
        assert open_barrier(resume, known_id) == [
            effects.ContinueStep("b", resume, known_id == "own")
        ]
        assert not open_barrier(api.BACKUP_STAGE_UPLOAD, known_id)

    steps.end_step(api.StepResult(step_id="b"))
    assert [result.step_id for result in steps.results] == ["b"]


ACTIONS = {
    **{name: {name: {}} for name in ("back_up", "send", "copy")},
    **{name: {name: {}} for name in ("install", "revert", "retire", "discard")},
    **{f"last {name}": {name: {"is_last": True}} for name in ("send", "copy")},
}
NEED_QUIET = {"install", "revert", "retire", "discard", "last send", "last copy"}


def send_steps(world, *steps: api.VolumeStep) -> None:
    world.send_change(volume_steps=api.VolumeSteps(steps=steps))
    world.settle()


def find_waiting(world, volume: str) -> set[str]:
    """Assign each kind of step for the volume, and return the kinds that don't start."""
    steps = (api.VolumeStep(id=key, volumes=[volume], **ACTIONS[key]) for key in ACTIONS)
    send_steps(world, *steps)
    return set(ACTIONS) - {run.step.id for run in world.of(effects.RunStep)}


def test_steps_wait_for_the_task_that_has_their_volume(world) -> None:
    world.declares_volume = True
    world.assign("db")
    world.assign("other")
    world.settle()
    assert find_waiting(world, "db") == NEED_QUIET
    world.exit("db", 0)
    assert find_waiting(world, "db") == {"discard"}
    world.withdraw("db")
    assert not find_waiting(world, "db")


def test_steps_wait_for_containers_that_the_agent_forgot(world) -> None:
    world.assign("forgotten")
    world.settle()
    world.crash()
    world.rows.clear()
    world.manager.tasks.clear()
    world.held = {effects.ListRuntime, effects.Stop}
    world.start()
    world.settle()
    assert find_waiting(world, "db") == set(ACTIONS)
    world.release(effects.ListRuntime)
    assert find_waiting(world, "db") >= NEED_QUIET - {"discard"}
    world.release(effects.Stop)
    assert not find_waiting(world, "db")


def test_data_is_replaced_only_after_the_order_is_saved(world) -> None:
    world.held = {effects.Save}
    assert find_waiting(world, "db") == {"install", "revert"}
    world.answer(effects.Save, events.SaveFailed("the disk is full"))
    assert find_waiting(world, "db") == {"install", "revert"}


def test_step_runs_once_and_reports_until_it_is_withdrawn(world) -> None:
    step, result = api.VolumeStep(id="b", back_up={}), api.StepResult(step_id="b", error="timeout")
    send_steps(world, step)
    world.assign("unrelated")
    world.give(events.StepWaits("b", api.BackupBarrier(stage=api.BACKUP_STAGE_PAUSE)))
    assert [one.step_id for one in world.description().step_results] == ["b.barrier"]
    world.give(events.StepEnded(result))
    send_steps(world, step)
    assert list(world.description().step_results) == [result]
    assert len(world.of(effects.RunStep)) == 1
    send_steps(world)
    assert not world.description().step_results


def test_backup_without_a_pause_is_not_paused_together(world) -> None:
    barrier = api.BackupBarrier(stage=api.BACKUP_STAGE_RESUME)
    send_steps(world, api.VolumeStep(id="b", back_up={"barrier": barrier}))
    world.give(events.StepWaits("b", barrier))
    assert not world.of(effects.ContinueStep)[0].is_together
