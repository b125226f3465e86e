"""Invariants for the moves that spread a service's tasks again."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from simulator.invariants.mirror import Mirror, created_tasks
from simulator.trace import short_id
from simulator.violation import Violation
from swarm.manager.core.store import StoreChange


class MoveInvariants:
    """Checks that a move leaves tasks with data alone."""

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
