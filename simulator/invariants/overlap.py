"""Checks that a task and its replacement never run at the same time.

An overlap could corrupt data that both write to. Start-first updates and rolling drains overlap on
purpose and are exempt.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from simulator.invariants.mirror import Mirror
from simulator.invariants.terms import config_of, is_down
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.tasks import slot_key


class OverlapInvariants:
    """Checks that a task starts only after its predecessor's container has stopped.

    `container_runs(node_id, task_id)` inspects the machine directly instead of trusting the store.
    """

    def __init__(self, mirror: Mirror, container_runs: Callable[[str, str], bool]) -> None:
        self._container_runs = container_runs
        self._mirror = mirror
        # Keep the last two revisions of each service, because a task created just as a rollback
        # begins may still use the previous revision's settings.
        self._services: dict[str, list[api.Service]] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(row := change.new, api.Service):
                others = [s for s in self._services.get(row.id, ()) if s.revision != row.revision]
                self._services[row.id] = [row, *others][:2]
        for change in changes:
            if isinstance(change.new, api.Task) and _may_start_now(change):
                self._check_start(change.new)

    def _check_start(self, started: api.Task) -> None:
        if started.starts_first or started.replaces:
            return
        if any(map(self._starts_first, self._services[started.service_id])):
            return
        for other in self._mirror.tasks[slot_key(started)].values():
            rows = self._mirror.nodes.get(other.node_id, [])
            # The cluster has given an orphaned task up, and never learns when it stops.
            is_orphaned = other.status.state == api.TASK_STATE_ORPHANED
            is_up = bool(rows) and not any(map(is_down, rows)) and not is_orphaned
            if other.id != started.id and is_up and self._container_runs(other.node_id, other.id):
                raise Violation(
                    "no two tasks of a slot run at once when the order is stop-first",
                    f"{short_id(started.id)} of {started.service_name}.{started.slot} "
                    f"may start while {short_id(other.id)} runs on {other.node_id}",
                )

    def _starts_first(self, service: api.Service) -> bool:
        spec = self._mirror.spec_of(service)
        return config_of(service, spec).order == api.UPDATE_ORDER_START_FIRST


def _may_start_now(change: StoreChange) -> bool:
    """Return True if the change moves a task's desired state to RUNNING."""
    old, new = change.old, change.new
    was_allowed = isinstance(old, api.Task) and old.desired_state >= api.TASK_STATE_RUNNING
    return (
        isinstance(new, api.Task)
        and new.desired_state == api.TASK_STATE_RUNNING
        and not was_allowed
    )
