"""Planted bugs in the ingress table, which routes published ports to tasks."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from swarm import api
from swarm.manager.core.dispatcher import reach
from swarm.manager.core.dispatcher.reach import ReachTable
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import RowKey, View
from swarm.simulation.patching import Real, mutant
from swarm.worker.core import effects as agent_effects
from swarm.worker.core.network.state_machine import NetworkCore


@mutant(ReachTable._publish_entry)
def ingress_of_removed(real: Real, self: ReachTable, key: RowKey, entry: bytes) -> None:
    """Drop a removed or unpublished service from the reach table without telling agents."""
    if entry or key[0] != api.TABLE_SERVICE:
        real(self, key, entry)
    else:
        self._public.pop(key, None)


@mutant(reach._backend_endpoints)
def ingress_of_first_endpoints(real: Real, task: Any) -> list[Any] | None:
    """Ignore changes to the endpoints of a running task."""
    return None if real(task) is None else []


@mutant(Sessions.store_restored)
def ingress_of_old_snapshot(real: Real, self: Sessions, view: View, now: float) -> None:
    """Keep the old ingress table after a manager installs a snapshot."""
    real(self, view, now)
    self._started = True


@mutant(NetworkCore.apply_assignments)
def ingress_added_to_old(real: Real, self: NetworkCore, assignments: Any) -> None:
    """Merge a full ingress table into the agent's old table instead of replacing it."""
    real(self, assignments)
    if assignments.complete and isinstance(self._out[-1], agent_effects.UpdateIngress):
        self._out[-1] = agent_effects.UpdateIngress(False, self._out[-1].services)


@mutant(ReachTable.entries_since)
def ingress_misses_changes(real: Real, self: ReachTable, number: int) -> Iterable[Any]:
    """Plant a bug that tells an agent about only one service when the routes of several change."""
    entries = list(real(self, number))
    return entries[:1] if number else entries
