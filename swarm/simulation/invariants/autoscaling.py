"""Invariants for the number of replicas of autoscaled services."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.autoscaling import policy_of
from swarm.model.modes import replicas_of
from swarm.simulation.invariants.mirror import Mirror
from swarm.simulation.violation import Violation
from swarm.simulation.world.load import Loads


def check_autoscaling(mirror: Mirror, loads: Loads, changes: Sequence[StoreChange]) -> None:
    """Check that the count stays within its limits, and changes only as the load says."""
    for change in changes:
        old, new = change.old, change.new
        if not (isinstance(old, api.Service) and isinstance(new, api.Service)):
            continue
        spec = mirror.spec_of(new)
        before, after = replicas_of(old, mirror.spec_of(old)), replicas_of(new, spec)
        policy, detail = policy_of(spec), f"{new.name} goes from {before} to {after} replicas"
        if after != (policy.clamp(after) if policy is not None else after - new.scaled_replicas):
            raise Violation("autoscaling stays within its limits", detail)
        if policy is None:
            continue
        if old.revision != new.revision and after != policy.clamp(before):
            raise Violation("a deployment keeps the scaled count", detail)
        if old.revision == new.revision and after < min(before, loads.base_of(new.id)):
            raise Violation("autoscaling removes no task that the load needs", detail)
