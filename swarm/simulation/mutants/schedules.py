"""Planted bugs that run a scheduled job at the wrong times."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.allocator import revision
from swarm.manager.core.orchestrator import schedule
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.model.messages import copy_with
from swarm.model.schedules import is_scheduled
from swarm.simulation.patching import Real, mutant, stub


@mutant(schedule.Schedules._advance_job)
def due_time_only_in_memory(real: Real, self: Any, ctx: PassContext, service_id: str) -> None:
    """Plant a bug that makes a new leader forget that the last due time has started a run."""
    known_ids = self.known_ids = getattr(self, "known_ids", set[str]())
    service = ctx.draft.service(service_id)
    if service_id not in known_ids and service and service.run.due_ns and service.schedule.next_ns:
        service = copy_with(service)
        service.schedule.next_ns = service.run.due_ns
        ctx.replace_service(service)
    known_ids.add(service_id)
    real(self, ctx, service_id)


@mutant(revision.next_revision)
def update_starts_run(real: Real, view: View, *rest: Any, **options: bool) -> Any:
    """Plant a bug that runs a scheduled job when it is updated, like any other job."""
    service, row = real(view, *rest, **options)
    if is_scheduled(service):
        service.task_revision = service.revision
        service.run.CopyFrom(api.Run(number=service.run.number + 1, state=api.RUN_STATE_RUNNING))
    return service, row


# This planted bug tells nobody about the times that were skipped or missed.
stub("left-out-runs-unreported", schedule._leave_out, returns=None)
