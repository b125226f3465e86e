"""Planted bugs that run a scheduled job at the wrong times."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from simulator.patching import Real, mutant
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.jobs import schedule
from swarm.model.messages import copy_with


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
