"""Checks that a node with a full disk gets no tasks, and makes no update fail."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror, split_transactions, task_updates
from simulator.invariants.terms import is_blocked, is_excused
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.messages import copy_with
from swarm.model.services.tasks import is_desired_running, is_terminal


def check_conditions(mirror: Mirror, changes: Sequence[StoreChange]) -> None:
    """Check a log entry that `mirror` has already applied."""
    for change in changes:
        old, new = change.old, change.new
        if not isinstance(new, api.Task) or new.status.state != api.TASK_STATE_ASSIGNED:
            continue
        was_assigned = isinstance(old, api.Task) and old.status.state == api.TASK_STATE_ASSIGNED
        rows = mirror.nodes.get(new.node_id, [])
        # The leader may have placed the task before the node's newest row.
        if not was_assigned and len(rows) > 1 and all(map(is_blocked, rows)):
            raise Violation(
                "a blocked node gets no tasks", f"task {short_id(new.id)} went to {new.node_id}"
            )
    for transaction in split_transactions(changes):
        _check_failures(transaction)


def _check_failures(changes: Sequence[StoreChange]) -> None:
    stopped = [
        old
        for old, new in task_updates(changes)
        if is_terminal(old) and is_desired_running(old) and not is_desired_running(new)
    ]
    for change in changes:
        old, new = change.old, change.new
        if not (isinstance(old, api.Service) and isinstance(new, api.Service)):
            continue
        failed = [task for task in stopped if task.service_id == new.id]
        is_back = old.update.state != new.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
        is_counted = is_back or new.update.failures > old.update.failures
        if is_counted and failed and all(task.by_update and is_excused(task) for task in failed):
            raise Violation(
                "a full disk fails no update",
                f"task {short_id(failed[0].id)} of {new.name} on {failed[0].node_id} was counted",
            )


def without_clock(description: api.NodeDescription) -> api.NodeDescription:
    """Remove the clock's condition. Nobody repairs simulated clocks, so it can change any time."""
    kept = [each for each in description.conditions if each.kind != api.CONDITION_KIND_CLOCK]
    changed = copy_with(description)
    del changed.conditions[:]
    changed.conditions.extend(kept)
    return changed


def is_clock_report(change: StoreChange) -> bool:
    """Return True if a node has reported a change of its clock's condition, and nothing else."""
    old, new = change.old, change.new
    return (
        isinstance(old, api.Node)
        and isinstance(new, api.Node)
        and old.description != new.description
        and without_clock(old.description) == without_clock(new.description)
    )
