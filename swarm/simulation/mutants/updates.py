"""Planted bugs in the orchestration of updates, jobs, drains and one-off services."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import drain, expiry, jobs, update_status
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.update import Rollout
from swarm.manager.core.reconciler import Reconciler
from swarm.model.tasks import SlotKey
from swarm.simulation.patching import Patch, Real, mutant, patched, stub


@mutant(Rollout.next_batch)
def parallelism_off_by_one(
    real: Real, self: Rollout, parallelism: int, *rest: Any
) -> list[SlotKey]:
    """Plant a bug that updates one more replica at a time than the parallelism setting allows."""
    return real(self, parallelism + 1 if parallelism else 0, *rest)


@mutant(update_status._apply_failure_action)
def rollback_of_a_rollback(
    real: Real, work: PassContext, service: api.Service, status: Any, config: Any, task: api.Task
) -> None:
    """Plant a bug that rolls back a failed rollback, which restores the broken spec."""
    back = service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
    if not back or update_status._roll_back(work, service, status, "again"):
        real(work, service, status, config, task)


@mutant(drain._max_unavailable)
def drain_one_more(real: Real, work: PassContext, key: SlotKey) -> int:
    """Plant a bug that moves one task too many at a time when draining a node."""
    return real(work, key) + 1


@mutant(slots._stopped_at_ns)
def stop_awaited_a_minute(real: Real, work: PassContext, task: api.Task) -> float:
    """Plant a bug that starts a replacement after a minute even if the old task is running."""
    at_ns = real(work, task)
    told_at_ns = work.now_ns if work.draft.has_changed(task) else task.meta.updated_at_ns
    return min(at_ns, told_at_ns + slots.STOP_WAIT_NS)


@mutant(slots.start_if_due)
def start_after_rollback(real: Real, *args: Any) -> None:
    """Plant a bug that starts a waiting task of a reverted update next to the old task."""
    with patched([Patch(slots.is_filled, lambda *_: False)]):
        real(*args)


@mutant(expiry._finished_at_ns)
def run_goes_early(
    real: Real, work: PassContext, service: api.Service, spec: Any, tasks: Any
) -> int | None:
    """Plant a bug that removes a `run --rm` service as soon as its task is created."""
    return 0 if tasks else None


@mutant(Reconciler._run_orchestrators)
def rest_forgotten(real: Real, self: Reconciler, work: PassContext) -> None:
    """Plant a bug in which the reconciler drops the work that it couldn't finish in one pass."""
    real(self, work)
    while self._work_queue.pop_service() is not None or self._work_queue.pop_slot() is not None:
        pass


# This planted bug ignores task failures during an update.
stub("monitor-ignored", slots.count_failure, returns=None, only_in=slots)

# This planted bug occasionally reruns a job's task that has already completed.
stub("completion-counted-twice", jobs.is_complete, returns=False, every=5)
stub("completion-counted-twice", jobs._gave_up, returns=False)

# This planted bug stops a task on a draining node before its replacement is running.
stub("drain-stops-first", slots.covers_drain, returns=False)

# This planted bug starts a replacement task without waiting for the old task to stop.
stub("stop-not-awaited", slots._stopped_at_ns, returns=0)
