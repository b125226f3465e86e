"""Bugs in the moments from which delays are counted."""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import expiry, slot, update_status
from swarm.manager.core.orchestrator.update import Rollouts, updating_until_ns
from swarm.manager.core.orchestrator.work import PassContext
from swarm.simulation.mutants.patches import Maker, Patch, everywhere
from swarm.worker.core.task import TaskStateMachine

# pyright: reportPrivateUsage=false
# ruff: noqa: SLF001

_SECOND_NS = 1_000_000_000


def _update_delay_from_creation() -> list[Patch]:
    """The delay between an update's tasks begins when a task is made, not when it runs."""

    def until(made: api.Task, config: api.UpdateConfig) -> int | None:
        if made.status.state < api.TASK_STATE_RUNNING:
            return None
        return made.meta.created_at_ns + config.delay_ns

    return everywhere(updating_until_ns, until)


def _update_delay_by_worker() -> list[Patch]:
    """The delay between an update's tasks is counted from what the worker's clock said."""

    def until(made: api.Task, config: api.UpdateConfig) -> int | None:
        if made.status.state < api.TASK_STATE_RUNNING:
            return None
        return made.status.timestamp_ns + config.delay_ns

    return everywhere(updating_until_ns, until)


def _monitor_from_begin() -> list[Patch]:
    """An update is watched from its begin on, not from when its last task runs."""

    def is_over(
        self: Rollouts, work: PassContext, service: api.Service, spec: api.ServiceSpec
    ) -> bool:
        if not update_status.in_progress(service):
            return True
        watched_ns = update_status.monitor_ns(update_status.config_of(service, spec))
        at_ns = service.update.started_at_ns + watched_ns
        if work.now_ns < self._complete_at.setdefault(service.id, at_ns):
            return False
        update_status.complete_update(work, service)
        return True

    return [(Rollouts, "_complete_if_due", is_over)]


def _restart_delay_from_start() -> list[Patch]:
    """The delay before a restart begins when the task that ended was started."""
    follow = slot.restart_task

    def early(work: PassContext, service: api.Service, key: Any, old: api.Task) -> None:
        now_ns = work.now_ns
        work.now_ns = old.running_at_ns or now_ns
        follow(work, service, key, old)
        work.now_ns = now_ns

    return [(slot, "restart_task", early)]


def _restart_delay_in_seconds() -> list[Patch]:
    """Whole seconds are compared to see whether a restart's delay is over."""

    def is_delayed(work: PassContext, task: api.Task) -> bool:
        return work.now_ns // _SECOND_NS < task.start_after_ns // _SECOND_NS

    return [(slot, "_is_delayed", is_delayed)]


def _run_goes_by_creation() -> list[Patch]:
    """How long a run stays is counted from when its task was made."""
    over_since = expiry._finished_at_ns

    def created(work: Any, service: Any, spec: Any, tasks: Any) -> int | None:
        over_ns = over_since(work, service, spec, tasks)
        return tasks[-1].meta.created_at_ns if over_ns and tasks else over_ns

    return [(expiry, "_finished_at_ns", created)]


def _grace_from_start() -> list[Patch]:
    """The grace period runs from the moment at which the agent began to look after the task."""
    look_after = TaskStateMachine._look_after

    def early(self: TaskStateMachine, now: float, now_ns: int) -> None:
        if self._stop_began is None:
            self._stop_began = now
        look_after(self, now, now_ns)

    return [(TaskStateMachine, "_look_after", early)]


MAKERS: dict[str, Maker] = {
    "grace-from-start": _grace_from_start,
    "monitor-from-begin": _monitor_from_begin,
    "restart-delay-from-start": _restart_delay_from_start,
    "restart-delay-in-seconds": _restart_delay_in_seconds,
    "run-goes-by-creation": _run_goes_by_creation,
    "update-delay-by-worker": _update_delay_by_worker,
    "update-delay-from-creation": _update_delay_from_creation,
}
