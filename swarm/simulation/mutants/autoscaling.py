"""Planted bugs in autoscaling."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from swarm import api
from swarm.manager.core.allocator import revision
from swarm.manager.core.orchestrator.autoscale import Load, _Tracker
from swarm.manager.core.store import View
from swarm.simulation.patching import Real, mutant


@mutant(_Tracker.scale_down)
def silence_counts_as_idle(real: Real, self: _Tracker, load: Load, count: int, now: float) -> int:
    """Plant a bug in which a task without a sample counts as idle when scaling down."""
    return real(self, load._replace(unknown=0), count, now)


@mutant(revision._keep_scaled_count)
def deployment_resets_count(
    real: Real, view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> None:
    """Plant a bug in which a new spec takes an autoscaled service back to its minimum."""
    real(view, current, service, spec)
    service.scaled_replicas = 0
