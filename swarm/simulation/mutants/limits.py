"""Planted bugs in size limits and quarantine, which protect managers from bad input."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm.manager.core.quarantine import Guard, Quarantine
from swarm.manager.core.raft import MemoryStorage
from swarm.manager.core.state_machine import ManagerCore
from swarm.manager.core.store import Draft
from swarm.model import limits
from swarm.simulation import hostile
from swarm.simulation.patching import Real, mutant, stub


@mutant(hostile.accepted)
def times_overflow(real: Real, spec: Any) -> Any:
    """Accept durations of any length and add them to timestamps without checking for overflow."""
    return spec


@mutant(limits.time_after, part_of="times-overflow")
def add_without_limit(real: Real, at_ns: int, by_ns: int) -> int:
    return at_ns + by_ns


# Accept messages from nodes without enforcing any limits.
stub("node-says-anything", ManagerCore._enforce_limits, returns=None)

# Trigger snapshots only by the number of log entries, ignoring their size.
stub("log-counted-in-entries", MemoryStorage.size_between, returns=0)


# Propose the partial changes that the reconciler made before an exception.
stub("half-decided", Draft.undo_changes, returns=None)

# Keep an object in quarantine even after it has been changed.
stub("quarantine-for-good", Quarantine.lift_if_changed, returns=False)

# Let an exception caused by one object abort the whole reconciler pass.
stub("one-stops-all", Guard.__exit__, returns=False)
