"""Planted bugs in the orchestration of updates and jobs."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from simulator.patching import Patch, Real, mutant, patched, stub
from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.jobs import jobs
from swarm.manager.core.orchestrator.updates import order
from swarm.worker.core.tasks import readiness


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


# This planted bug overlooks the data that a site writes to.
stub("database-starts-first", order._describe_writing, returns="")
# This planted bug sends visitors to a new task that still answers 503.
stub("site-answer-ignored", readiness._describe_errors, returns="")
# This planted bug occasionally reruns a job's task that has already completed.
stub("completion-counted-twice", jobs.is_complete, returns=False, every=5)
# If it never gave up, a job without retries would get new tasks forever, within one pass.
stub("completion-counted-twice", jobs._gave_up, returns=False, every=2)
