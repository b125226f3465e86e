"""An agent checks again what the managers have checked, before it replaces a volume."""

from swarm import api
from swarm.worker.core import effects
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
    assert steps.held_volumes == {"data"}


def test_files_of_a_withdrawn_transfer_stay_until_its_step_has_ended() -> None:
    steps = Steps()
    assign(steps, INSTALL)
    steps.start_steps([], is_saved=True)
    assign(steps)
    assert not steps.start_steps([], is_saved=True)
    steps.end_step(api.StepResult(step_id="i"))
    assert steps.start_steps([], is_saved=True) == [effects.KeepTransferFiles([])]


def test_backup_passes_each_gate_once_and_knows_its_own_pause() -> None:
    steps, resume = Steps(), api.BACKUP_STAGE_RESUME

    def open_gate(stage: api.BackupStage.ValueType, pause_id: str = "") -> list[effects.Effect]:
        back_up = api.BackUpStep(gate=api.BackupGate(stage=stage, pause_id=pause_id))
        assign(steps, api.VolumeStep(id="b", transfer_id="t", back_up=back_up))
        return steps.start_steps([], is_saved=True)

    open_gate(api.BACKUP_STAGE_PAUSE)
    for known_id in ("own", "of an earlier agent"):
        steps.record_wait("b", api.BackupGate(stage=resume, pause_id="own"))
        assert [(one.step_id, one.awaited.pause_id) for one in steps.results] == [("b.gate", "own")]
        assert not open_gate(api.BACKUP_STAGE_PAUSE)
        assert open_gate(resume, known_id) == [effects.ContinueStep("b", resume, known_id == "own")]
        assert not open_gate(api.BACKUP_STAGE_UPLOAD, known_id)

    steps.end_step(api.StepResult(step_id="b"))
    assert [result.step_id for result in steps.results] == ["b"]
