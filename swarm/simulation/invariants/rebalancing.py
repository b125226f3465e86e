"""Invariants for the moves that spread a service's tasks again."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.tasks import is_desired_running, is_terminal
from swarm.simulation.invariants.mirror import Mirror, created_tasks, task_updates
from swarm.simulation.trace import short_id
from swarm.simulation.violation import Violation


class MoveInvariants:
    """Checks that a move starts its new task first, and leaves tasks with data alone."""

    def __init__(self, mirror: Mirror, clock: Callable[[], float]) -> None:
        self._mirror = mirror
        self._clock = clock
        self.last_move_at = 0.0

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for task in created_tasks(changes):
            if task.rebalances:
                self.last_move_at = self._clock()
                if self._mirror.spec_of(task).task.container.mounts:
                    raise Violation("a move touches no task with data", short_id(task.id))
        for before, old in task_updates(changes):
            if is_desired_running(before) and not is_desired_running(old) and self._could_stay(old):
                self._check_stop(old)

    def _could_stay(self, task: api.Task) -> bool:
        """Return True if neither the task nor its node gives a reason to stop it."""
        versions = self._mirror.nodes.get(task.node_id, ())
        return (
            bool(versions)
            and not (task.evicted or is_terminal(task))
            and all(
                node.status.state == api.NODE_STATE_READY
                and node.spec.availability == api.NODE_AVAILABILITY_ACTIVE
                for node in versions
            )
        )

    def _check_stop(self, old: api.Task) -> None:
        for new in self._mirror.desired_in_slot(old).values():
            is_its_move = new.rebalances and new.replaces == old.id
            if is_its_move and new.status.state < api.TASK_STATE_RUNNING:
                raise Violation(
                    "a move never lowers the running count",
                    f"task {short_id(old.id)} stops before {short_id(new.id)} runs",
                )
