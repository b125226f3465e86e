"""Planted bugs in how nodes report their condition, and in what the managers make of it."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm.manager.core.orchestrator import update_status
from swarm.manager.core.scheduler import nodes
from swarm.model.conditions import is_blocked
from swarm.model.tasks import is_excused
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core.conditions import Conditions

# This planted bug makes the scheduler place tasks on a node whose disk is full.
stub("full-node-gets-tasks", is_blocked, returns=False, only_in=nodes)

# This planted bug pauses or rolls back an update because one node's disk is full.
stub("full-node-fails-update", is_excused, returns=False, only_in=update_status)


@mutant(Conditions._observe)
def condition_never_ends(
    real: Real, self: Conditions, kind: Any, effect: Any, message: str, now: float, **options: Any
) -> None:
    """Plant a bug that keeps reporting a condition after its cause is gone."""
    if message:
        real(self, kind, effect, message, now, **options)
