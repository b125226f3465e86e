"""Planted bugs in the moves that spread a service's tasks again."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from swarm import api
from swarm.manager.core.orchestrator import rebalance
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.simulation.patching import Real, mutant, stub


@mutant(rebalance._is_worth_moving)
def moves_for_one_task(_real: Real, source_tasks: int, target_tasks: int) -> bool:
    """Plant a bug in which a difference of one task is enough, so tasks move back and forth."""
    return source_tasks > target_tasks


@mutant(slots.covers_drain)
def move_stops_first(real: Real, ctx: PassContext, old: api.Task, current: api.Task) -> bool:
    """Plant a bug that stops the old task of a move before the new one runs."""
    return not current.rebalances and real(ctx, old, current)


# This planted bug moves the tasks of every service, also those with a volume.
stub("data-is-moved", rebalance.why_pinned, returns="")
