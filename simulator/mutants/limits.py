"""Planted bugs in the size limits and error isolation that protect managers from bad input."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from simulator.faults import hostile
from simulator.patching import Real, mutant, stub
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.quarantine import Guard
from swarm.manager.core.state_machine import ManagerCore
from swarm.model import limits


@mutant(hostile.accepted)
def times_overflow(real: Real, spec: Any) -> Any:
    """Plant a bug that accepts durations large enough to overflow a timestamp."""
    return spec


@mutant(limits.time_after, part_of="times-overflow")
def add_without_limit(real: Real, at_ns: int, by_ns: int) -> int:
    return at_ns + by_ns


# This planted bug accepts messages from nodes without enforcing any limits.
stub("node-says-anything", ManagerCore._enforce_limits, returns=None)

# This planted bug ignores the log's size in bytes when deciding to take a snapshot.
stub("log-counted-in-entries", MemoryStorage.size_between, returns=0)


# With this planted bug, an exception in one object stops all others from being reconciled.
stub("one-stops-all", Guard.__exit__, returns=False)
