"""Planted bugs that measure a delay from the wrong starting time."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import Real, mutant
from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.updates import update_status
from swarm.manager.core.orchestrator.updates.update import Rollouts, updating_until_ns
from swarm.model.services.updates import in_progress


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
