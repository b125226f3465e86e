"""Run the steps of transfers that the managers assign to this node, and keep their results.

Nothing here is saved. After a restart the agent gets its steps again, and repeats them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from swarm import api
from swarm.model.failover import TAKEOVER_WAIT_S
from swarm.model.limits import STEP_STALL_S
from swarm.model.messages import copy_with
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.core import effects
from swarm.worker.core.data.copies import Copies
from swarm.worker.core.data.generations import Generations
from swarm.worker.core.data.leases import Leases
from swarm.worker.core.tasks.task import TaskStateMachine


class _Wait(NamedTuple):
    """A standby's wait for the old node. It began at these monotonic and Unix times."""

    since: float
    since_ns: int


class Steps:
    """`changed` becomes True when a result or a wait changes, and the caller resets it."""

    def __init__(self, leases: Leases, copies: Copies) -> None:
        self.changed = False
        self._leases = leases
        self._copies = copies
        self._assigned: list[api.VolumeStep] = []
        self._running: dict[str, api.VolumeStep] = {}
        self._cancelled_ids: set[str] = set()
        self._result_by_id: dict[str, api.StepResult] = {}
        # Maps the id of a step that can't start yet to the time at which it fails.
        self._deadline_by_id: dict[str, float] = {}
        # Maps a failover's id to its wait, until that is over. A new agent waits again, because it
        # doesn't know when its predecessor last granted a lease.
        self._wait_by_id: dict[str, _Wait] = {}

    @property
    def results(self) -> list[api.StepResult]:
        return list(self._result_by_id.values())

    @property
    def waits(self) -> list[api.FailoverWait]:
        waits = self._wait_by_id.items()
        return [api.FailoverWait(transfer_id=key, since_ns=wait.since_ns) for key, wait in waits]

    @property
    def locked_ids(self) -> set[str]:
        """The generations on which no task may start now."""
        return {step.generation_id for step in self._running.values() if _is_last_pass(step)}

    @property
    def busy_ids(self) -> set[str]:
        """The generations and transfers whose folders a running step uses."""
        steps = self._running.values()
        return {key for one in steps for key in (one.transfer_id, one.generation_id, one.next_id)}

    def next_wakeup(self) -> float | None:
        times = (*self._deadline_by_id.values(), *self._find_takeover_times().values())
        return min(times, default=None)

    def assign(
        self, steps: Iterable[api.VolumeStep], now: float, now_ns: int
    ) -> list[effects.Effect]:
        """Replace the node's steps, and cancel those that are withdrawn."""
        known_ids, self._assigned = {step.id for step in self._assigned}, list(steps)
        waits = {
            step.transfer_id: self._wait_by_id.get(step.transfer_id, _Wait(now, now_ns))
            for step in self._assigned
            if step.take_over.awaits_lease
            if step.transfer_id in self._wait_by_id or step.id not in known_ids
        }
        # The wait is the time to look for damage in the copy.
        scrubs = [effects.ScrubPool()] if waits.keys() - self._wait_by_id.keys() else []
        self.changed |= waits != self._wait_by_id
        self._wait_by_id = waits
        wanted = {step.id for step in self._assigned}
        results = {key: result for key, result in self._result_by_id.items() if key in wanted}
        self.changed |= results != self._result_by_id
        self._result_by_id = results
        withdrawn = [key for key in self._running if key not in wanted | self._cancelled_ids]
        self._cancelled_ids.update(withdrawn)
        return [*scrubs, *map(effects.CancelStep, withdrawn)]

    def _find_takeover_times(self) -> dict[str, float]:
        """Map each waiting failover's id to its wait's end. A user may change the length."""
        return {
            step.transfer_id: wait.since
            + max(TAKEOVER_WAIT_S, step.take_over.wait_ns / NS_PER_SECOND)
            for step in self._assigned
            if (wait := self._wait_by_id.get(step.transfer_id))
        }

    def end_step(self, result: api.StepResult) -> None:
        del self._running[result.step_id]
        if result.step_id in self._cancelled_ids:
            self._cancelled_ids.remove(result.step_id)
        else:
            self._result_by_id[result.step_id] = result
            self.changed = True

    def start_steps(
        self,
        machines: Collection[TaskStateMachine],
        generations: Generations,
        now: float,
    ) -> list[effects.Effect]:
        """Start the steps that may run now, and fail those that have waited for too long."""
        out: list[effects.Effect] = []
        deadlines, self._deadline_by_id = self._deadline_by_id, {}
        ends = self._find_takeover_times()
        self._wait_by_id = {key: self._wait_by_id[key] for key, at in ends.items() if now < at}
        for step in self._assigned:
            if (
                step.id in (*self._running, *self._result_by_id)
                or step.transfer_id in self._wait_by_id
            ):
                continue
            if not (obstacle := self._find_obstacle(step, machines, generations)):
                out += self._start_step(step)
            elif now < (deadline := deadlines.get(step.id, now + STEP_STALL_S)):
                self._deadline_by_id[step.id] = deadline
            else:
                self._fail_step(step, f"The node can't begin, because {obstacle.rstrip('.')}.")
        return out

    def _start_step(self, step: api.VolumeStep) -> list[effects.Effect]:
        if step.HasField("take_over") and (error := self._copies.why_no_takeover(step)):
            self._fail_step(step, error)
            return []
        if step.HasField("copy"):
            step, label = copy_with(step), step.copy.label
            step.copy.label.CopyFrom(self._leases.label_copy(label.dataset_id, label.generation_id))
        self._running[step.id] = step
        return [effects.RunStep(step)]

    def _fail_step(self, step: api.VolumeStep, error: str) -> None:
        self._result_by_id[step.id] = api.StepResult(step_id=step.id, error=error)
        self.changed = True

    def _find_obstacle(
        self, step: api.VolumeStep, machines: Iterable[TaskStateMachine], generations: Generations
    ) -> str:
        """Check again what the managers have checked, because they can't see all that runs here."""
        if step.next_id and not generations.is_saved:
            return "its agent can't write its database"
        if (key := step.generation_id) and key not in generations.active:
            return generations.obstacles.get(key, "its volumes aren't ready")
        for other in map(self._running.__getitem__, self._cancelled_ids):
            if {key, step.next_id} & {other.generation_id, other.next_id} - {""}:
                return "an earlier step hasn't ended"
        for machine in machines if _is_last_pass(step) else ():
            writes_source = step.import_files.source in machine.status.data
            if machine.may_run and (writes_source or machine.may_use({key} - {""})):
                return f"task {machine.id} hasn't stopped"
        return ""


def _is_last_pass(step: api.VolumeStep) -> bool:
    return step.send.is_last or step.copy.is_last or step.import_files.is_last
