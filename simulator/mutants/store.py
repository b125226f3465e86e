"""Planted bugs in the store and the reconciler."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core.consensus.consensus import Consensus
from swarm.manager.core.dispatcher.reports import supersedes
from swarm.manager.core.leader.leadership import Leadership
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.state_machine import ManagerCore
from swarm.manager.core.store import store as store_module
from swarm.manager.core.store.kinds import TABLES
from swarm.manager.core.store.results import RequestMemory


@mutant(PassContext.create_task, every=10)
def double_slot(real: Real, self: PassContext, *args: Any, **named: Any) -> Any:
    """Plant a bug that creates two tasks for the same replica."""
    real(self, *args, **named)
    return real(self, *args, **named)


@mutant(Consensus._restore_snapshot)
def restore_merges(real: Real, self: Consensus, snapshot: Any, out: list[fx.Effect]) -> None:
    """Plant a bug that merges a snapshot into existing rows instead of replacing them.

    See jgroups-raft#301.
    """
    old = self.store
    real(self, snapshot, out)
    for table in TABLES:
        mine = self.store._rows[table]
        for key, row in old._rows[table].items():
            if key not in mine:
                self.store.load_row(table, row)


@mutant(ManagerCore._update_leadership)
def reconciler_outlives_term(
    real: Real, self: ManagerCore, now: float, now_ns: int, out: list[fx.Effect], users_first: bool
) -> None:
    """Plant a bug in which a re-elected leader acts on stale state from its previous term."""
    self._track_leader()
    if self._leadership is None:
        if self.is_leader_ready:
            self._leadership = Leadership(self.consensus, self._ids, now, self._budget, self._scale)
    elif self.is_leader_ready:
        self._leadership.term = 0
        self._leadership.run_reconciler(now, now_ns, out)


@mutant(store_module._is_newer_status)
def status_goes_back(real: Real, old: api.TaskStatus, new: api.TaskStatus) -> bool:
    """Plant a bug that lets an older task status overwrite a newer one."""
    return old != new


@mutant(supersedes, part_of="status-goes-back")
def only_equal_is_stored(real: Real, task: api.Task, status: api.TaskStatus) -> bool:
    return task.status == status


# This planted bug forgets the results of requests, so that a retried request runs twice.
stub("request-twice", RequestMemory.get, returns=None)
