"""Planted bugs in the ingress table, which routes published ports to tasks."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from swarm import api
from swarm.manager.core.dispatcher.route_feeds import RouteFeeds
from swarm.manager.core.dispatcher.routes import RouteTable
from swarm.manager.core.dispatcher.topics import Topics
from swarm.manager.core.store import RowKey, StoreChange, View
from swarm.model.messages import copy_with
from swarm.simulation.patching import Real, mutant
from swarm.worker.core.network.state_machine import NetworkCore


@mutant(RouteTable._delete_row)
def ingress_of_removed(real: Real, self: RouteTable, key: RowKey) -> None:
    """Plant a bug in which agents aren't told that a service was removed or unpublished."""
    if key[0] != api.TABLE_SERVICE:
        real(self, key)


@mutant(RouteTable._apply_change)
def ingress_of_first_endpoints(real: Real, self: RouteTable, change: StoreChange) -> None:
    """Plant a bug that ignores changes to a running task's endpoints."""
    old, new = change.old, change.new
    is_update = isinstance(old, api.Task) and isinstance(new, api.Task)
    if not is_update or _states_of(old) != _states_of(new):
        real(self, change)


def _states_of(task: Any) -> tuple[int, int]:
    return task.status.state, task.desired_state


@mutant(RouteTable._describe_task)
def stopping_task_keeps_hostname(real: Real, self: RouteTable, task: api.Task) -> object:
    """Plant a bug in which agents don't learn that a starting task was told to stop."""
    row: api.IngressBackend | None = real(self, task)
    if row is not None and task.status.state < api.TASK_STATE_RUNNING:
        row.desired_state = min(row.desired_state, api.TASK_STATE_RUNNING)
    return row


@mutant(RouteFeeds.adopt_store)
def ingress_of_old_snapshot(real: Real, self: RouteFeeds, view: View, now: float) -> None:
    """Plant a bug that keeps stale routes after a manager installs a snapshot."""
    if hasattr(self, "table"):
        self._view = self.table._view = view
    else:
        real(self, view, now)


@mutant(Topics.forget_old_deletions)
def deletion_lost_on_resume(real: Real, self: Topics, now: float) -> None:
    """Plant a bug that lets an agent resume although a deletion that it lacks was forgotten."""
    oldest_version = self.oldest_version
    real(self, now)
    self.oldest_version = oldest_version


@mutant(NetworkCore.apply_assignments)
def ingress_added_to_old(real: Real, self: NetworkCore, assignments: Any) -> None:
    """Plant a bug in which the agent keeps stale routes when it gets a full routing table."""
    partial = copy_with(assignments)
    partial.routes.complete = False
    real(self, partial)
    self._sync.trust_plan()


@mutant(Topics.changes_since)
def ingress_misses_changes(real: Real, self: Topics, topic: str, version: int) -> Iterable[bytes]:
    """Plant a bug that sends only one routing update when several rows have changed."""
    return list(real(self, topic, version))[:1]
