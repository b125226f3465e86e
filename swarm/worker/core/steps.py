"""Run the steps of transfers that the managers assign to this node, and keep their results.

Nothing here is saved. After a restart the agent gets its steps again, and repeats them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm import api
from swarm.model.services.tasks import data_of
from swarm.model.transfers import barrier_report_id
from swarm.worker.core import effects
from swarm.worker.core.task import TaskStateMachine


class Steps:
    """`changed` becomes True when `results` changes, and the caller resets it."""

    def __init__(self) -> None:
        self.changed = False
        self._assigned: api.VolumeSteps | None = None
        self._running: dict[str, api.VolumeStep] = {}
        self._cancelled_ids: set[str] = set()
        self._result_by_id: dict[str, api.StepResult] = {}
        self._kept_transfer_ids: list[str] | None = None
        # Maps the id of a running step to the stage that it has last waited for.
        self._awaited_by_id: dict[str, api.BackupBarrier] = {}
        self._waiting_ids: set[str] = set()

    @property
    def results(self) -> list[api.StepResult]:
        reports = (
            api.StepResult(step_id=barrier_report_id(key), awaited=awaited)
            for key, awaited in self._awaited_by_id.items()
        )
        return [*self._result_by_id.values(), *reports]

    @property
    def locked_volumes(self) -> set[str]:
        """The volumes on which no task may start now."""
        running = filter(_needs_quiet, self._running.values())
        return {name for step in running for name in step.volumes}

    def assign(self, assigned: api.VolumeSteps) -> list[effects.Effect]:
        """Replace the node's steps, and cancel those that are withdrawn."""
        self._assigned = assigned
        wanted = {step.id for step in assigned.steps}
        results = {key: result for key, result in self._result_by_id.items() if key in wanted}
        self.changed |= results != self._result_by_id
        self._result_by_id = results
        withdrawn = [key for key in self._running if key not in wanted | self._cancelled_ids]
        self._cancelled_ids.update(withdrawn)
        return [effects.CancelStep(key) for key in withdrawn]

    def record_wait(self, step_id: str, awaited: api.BackupBarrier) -> None:
        self._awaited_by_id[step_id] = awaited
        self._waiting_ids.add(step_id)
        self.changed = True

    def end_step(self, result: api.StepResult) -> None:
        del self._running[result.step_id]
        self._waiting_ids.discard(result.step_id)
        self.changed |= self._awaited_by_id.pop(result.step_id, None) is not None
        if result.step_id in self._cancelled_ids:
            self._cancelled_ids.remove(result.step_id)
        else:
            self._result_by_id[result.step_id] = result
            self.changed = True

    def start_steps(
        self, machines: Collection[TaskStateMachine], *, is_saved: bool
    ) -> list[effects.Effect]:
        """Start the steps that may run now, and continue those whose barrier has opened.

        `is_saved` is True if the version of the assignments is on disk. An install or revert starts
        only then. Otherwise a lagging manager could send the next agent an earlier step again.
        """
        if self._assigned is None:
            return []
        out = self._keep_files(self._assigned.transfer_ids)
        for step in self._assigned.steps:
            if step.id in self._waiting_ids:
                out += self._pass_barrier(step)
            if step.id in self._running or step.id in self._result_by_id:
                continue
            if self._is_free(step, machines) and (is_saved or not _replaces_data(step)):
                self._running[step.id] = step
                out.append(effects.RunStep(step))
        return out

    def _pass_barrier(self, step: api.VolumeStep) -> list[effects.Effect]:
        awaited, barrier = self._awaited_by_id[step.id], step.back_up.barrier
        if barrier.stage < awaited.stage:
            return []
        self._waiting_ids.remove(step.id)
        is_together = bool(awaited.pause_id) and awaited.pause_id == barrier.pause_id
        return [effects.ContinueStep(step.id, awaited.stage, is_together)]

    def _keep_files(self, assigned_ids: Iterable[str]) -> list[effects.Effect]:
        kept = sorted(
            {*assigned_ids, *(step.transfer_id for step in self._running.values())} - {""}
        )
        if kept == self._kept_transfer_ids:
            return []
        self._kept_transfer_ids = kept
        return [effects.KeepTransferFiles(kept)]

    def _is_free(self, step: api.VolumeStep, machines: Iterable[TaskStateMachine]) -> bool:
        """Check again what the managers have checked, because they can't see all that runs here."""
        names = set(step.volumes)
        if any(names.intersection(self._running[key].volumes) for key in self._cancelled_ids):
            return False
        if step.HasField("discard"):
            # Even a stopped container keeps its volumes from being removed.
            return not any(names.intersection(data_of(machine.task)) for machine in machines)
        return not _needs_quiet(step) or not any(
            # A container that belongs to no known task could mount anything.
            machine.may_run and (machine.spec is None or names.intersection(data_of(machine.task)))
            for machine in machines
        )


def _replaces_data(step: api.VolumeStep) -> bool:
    return step.WhichOneof("action") in ("install", "revert")


def _needs_quiet(step: api.VolumeStep) -> bool:
    is_last_pass = step.send.is_last or step.copy.is_last
    return is_last_pass or step.WhichOneof("action") in ("install", "revert", "retire", "discard")
