"""Invariants for the number of replicas of autoscaled services."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.violation import Violation
from simulator.world.load import Loads
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.modes import replicas_in, replicas_of
from swarm.model.services.settings import AUTOSCALE_CPU, AUTOSCALE_MAX, AUTOSCALE_MIN
from swarm.model.services.updates import is_waiting


def check_autoscaling(mirror: Mirror, loads: Loads, changes: Sequence[StoreChange]) -> None:
    """Check that the count stays within its limits, and changes only as the load says."""
    for change in changes:
        old, new = change.old, change.new
        if not (isinstance(old, api.Service) and isinstance(new, api.Service)):
            continue
        if any(row.stable_replicas and is_waiting(row) for row in (old, new)):
            continue  # The limits of an update that waits don't apply yet.
        spec = mirror.spec_of(new)
        before, after = replicas_of(old, mirror.spec_of(old)), replicas_of(new, spec)
        detail = f"{new.name} goes from {before} to {after} replicas"
        least = most = replicas_in(spec)
        if least and AUTOSCALE_CPU.label in spec.annotations.labels:
            least, most = AUTOSCALE_MIN.value_in(spec), AUTOSCALE_MAX.value_in(spec)
        if not least <= after <= most:
            raise Violation("autoscaling stays within its limits", detail)
        if least == most:
            continue
        if old.revision != new.revision and after != max(least, min(before, most)):
            raise Violation("a deployment keeps the scaled count", detail)
        if old.revision == new.revision and after < min(before, loads.base_of(new.id)):
            raise Violation("autoscaling removes no task that the load needs", detail)
