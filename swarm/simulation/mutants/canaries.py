"""Planted bugs that let an update go beyond its canaries."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.allocator import revision
from swarm.manager.core.orchestrator.context import PassContext
from swarm.model.tasks import SlotKey
from swarm.model.updates import has_canary
from swarm.simulation.patching import Real, mutant


@mutant(PassContext.target_revision)
def canary_spreads(real: Real, self: PassContext, key: SlotKey) -> int:
    """Plant a bug that gives all new tasks the newest spec while the update has a canary."""
    service = self.draft.service(key.service_id)
    return service.task_revision if service and has_canary(service) else real(self, key)


@mutant(revision._needs_canary)
def scaling_promotes(
    real: Real, view: Any, current: api.Service, service: api.Service, spec: Any
) -> bool:
    """Plant a bug that ends a canary when the service is scaled."""
    return service.task_revision != current.task_revision and real(view, current, service, spec)
