"""Planted bugs that measure a delay from the wrong starting time."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import expiry, update_status
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.update import Rollouts, updating_until_ns
from swarm.model import restart
from swarm.model.units import NS_PER_SECOND
from swarm.model.updates import in_progress
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core.task import TaskStateMachine


@mutant(updating_until_ns)
def update_delay_from_creation(real: Real, made: api.Task, config: api.UpdateConfig) -> int | None:
    """Plant a bug that starts the update delay when a task is created, not when it is running."""
    if made.status.state < api.TASK_STATE_RUNNING:
        return None
    return made.meta.created_at_ns + config.delay_ns


@mutant(updating_until_ns)
def update_delay_by_worker(real: Real, made: api.Task, config: api.UpdateConfig) -> int | None:
    """Plant a bug that starts the update delay at a timestamp from the worker's clock."""
    if made.status.state < api.TASK_STATE_RUNNING:
        return None
    return made.status.timestamp_ns + config.delay_ns


@mutant(Rollouts._complete_if_due)
def monitor_from_begin(
    real: Real, self: Rollouts, work: PassContext, service: api.Service, spec: api.ServiceSpec
) -> bool:
    """Plant a bug that times an update's monitoring period from the start of the update."""
    if not in_progress(service):
        return real(self, work, service, spec)
    watched_ns = update_status.monitor_ns(update_status.config_of(service, spec))
    at_ns = service.update.started_at_ns + watched_ns
    if work.now_ns < self._complete_at.setdefault(service.id, at_ns):
        return False
    update_status.complete_update(work, service)
    return True


@mutant(slots.restart_task)
def restart_delay_from_start(
    real: Real, work: PassContext, service: api.Service, key: Any, old: api.Task
) -> None:
    """Plant a bug that measures the restart delay from a task's start instead of its exit."""
    now_ns = work.now_ns
    work.now_ns = old.running_at_ns or now_ns
    real(work, service, key, old)
    work.now_ns = now_ns


@mutant(slots._is_delayed)
def restart_delay_in_seconds(real: Real, work: PassContext, task: api.Task) -> bool:
    """Plant a bug that truncates times to whole seconds when checking the restart delay."""
    return work.now_ns // NS_PER_SECOND < task.start_after_ns // NS_PER_SECOND


@mutant(expiry._finished_at_ns)
def run_goes_by_creation(
    real: Real, work: PassContext, service: api.Service, spec: Any, tasks: Any
) -> int | None:
    """Plant a bug that starts the `run --rm` removal timer at task creation instead of exit."""
    over_ns = real(work, service, spec, tasks)
    return tasks[-1].meta.created_at_ns if over_ns and tasks else over_ns


@mutant(TaskStateMachine._look_after)
def grace_from_start(real: Real, self: TaskStateMachine, now: float, now_ns: int) -> None:
    """Plant a bug that counts a task's stop grace period from when the task started."""
    if self._stop_began is None:
        self._stop_began = now
    real(self, now, now_ns)


# This planted bug occasionally forgets how often a replica has failed, as a new leader might.
stub("failures-forgotten", restart.streak_of, returns=restart.FailureStreak(), every=4)
