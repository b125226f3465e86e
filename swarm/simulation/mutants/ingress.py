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
    """Plant a bug in which agents aren't told that a service was removed or unpublished."""
    if entry or key[0] != api.TABLE_SERVICE:
        real(self, key, entry)
    else:
        self._public.pop(key, None)


@mutant(reach._backend_endpoints)
def ingress_of_first_endpoints(real: Real, task: Any) -> list[Any] | None:
    """Plant a bug that ignores changes to a running task's endpoints."""
    return None if real(task) is None else []


@mutant(reach._backend_state)
def stopping_task_keeps_hostname(real: Real, task: Any) -> object:
    """Plant a bug in which agents don't learn that a starting task was told to stop."""
    return real(task)[:2]


@mutant(Sessions.store_restored)
def ingress_of_old_snapshot(real: Real, self: Sessions, view: View, now: float) -> None:
    """Plant a bug that keeps stale ingress routes after a manager installs a snapshot."""
    real(self, view, now)
    self._started = True


@mutant(NetworkCore.apply_assignments)
def ingress_added_to_old(real: Real, self: NetworkCore, assignments: Any) -> None:
    """Plant a bug in which the agent keeps stale routes when it gets a full routing table."""
    real(self, assignments)
    if assignments.complete and isinstance(self._out[-1], agent_effects.UpdateIngress):
        self._out[-1] = agent_effects.UpdateIngress(False, self._out[-1].services)


@mutant(ReachTable.entries_since)
def ingress_misses_changes(real: Real, self: ReachTable, number: int) -> Iterable[Any]:
    """Plant a bug that sends only one routing update when several services have changed."""
    entries = list(real(self, number))
    return entries[:1] if number else entries
