"""Services on which the leader's decisions fail: planted exceptions, and what must hold with them.

Whether a decision about a service fails follows from the seed, the service's name and its revision,
so every leader fails alike and a change may be the cure. The exception comes after the decision has
written to the draft: what it wrote has to be taken back.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from zlib import crc32

from swarm import api
from swarm.manager.core.orchestrator import slot, update_status
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import Store, StoreChange
from swarm.simulation.patching import Patch, Real
from swarm.simulation.violation import Violation

SCHEDULER, UPDATER, RESTART_POLICY = "scheduler", "updater", "restart policy"


class PlantedError(Exception):
    """Stands for a bug that one service brings out."""


class Poison:
    """`share`: of the revisions that each of the three places fails on."""

    def __init__(self, seed: int, share: float) -> None:
        self._seed = seed
        self._share = share

    def fails_on(self, place: str, service_name: str, revision: int) -> bool:
        number = crc32(f"{self._seed}/{place}/{service_name}/{revision}".encode())
        return number < self._share * (1 << 32)

    def patches(self) -> list[Patch]:
        """Return the patches that make the reconciler raise on poisoned services."""
        if not self._share:
            return []
        assign = Scheduler._assign  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        return [
            Patch(assign, self._assign_task),
            Patch(update_status.start_update, self._start_update),
            Patch(slot.restart_task, self._restart_task),
        ]

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        """Check that no decision failed by itself, and that none that failed took effect."""
        for change in changes:
            old, new = change.old, change.new
            if (
                isinstance(new, api.Service | api.Node | api.Image)
                and new.HasField("quarantine")
                and "PlantedError" not in new.quarantine.reason
            ):
                raise Violation("decisions do not fail", f"{new.id}: {new.quarantine.reason}")
            if not isinstance(old, api.Task) or not isinstance(new, api.Task):
                continue
            is_placed = old.status.state < api.TASK_STATE_ASSIGNED <= new.status.state
            if is_placed and self.fails_on(SCHEDULER, new.service_name, new.revision):
                raise Violation(
                    "what was decided before an exception is taken back",
                    f"task {new.id} of {new.service_name} was placed on {new.node_id}",
                )

    def quarantine_problem(self, service: api.Service, store: Store) -> str | None:
        """Return why a service should not be in quarantine, if it should not."""
        revisions = {task.revision for task in store.tasks_of_service(service.id)}
        revisions |= {service.revision, service.task_revision}
        places = (SCHEDULER, UPDATER, RESTART_POLICY)
        if any(self.fails_on(place, service.name, r) for place in places for r in revisions):
            return None
        return "is in quarantine still, though it was changed"

    def _maybe_fail(self, place: str, service_name: str, revision: int) -> None:
        if self.fails_on(place, service_name, revision):
            raise PlantedError(f"in the {place}")

    def _assign_task(self, real: Real, owner: Any, draft: Any, task: api.Task, *rest: Any) -> Any:
        placed = real(owner, draft, task, *rest)
        self._maybe_fail(SCHEDULER, task.service_name, task.revision)
        return placed

    def _start_update(self, real: Real, work: Any, service: api.Service, slots: int) -> Any:
        started = real(work, service, slots)
        self._maybe_fail(UPDATER, service.name, service.revision)
        return started

    def _restart_task(
        self, real: Real, work: Any, service: api.Service, key: Any, old: api.Task
    ) -> None:
        real(work, service, key, old)
        self._maybe_fail(RESTART_POLICY, service.name, old.revision)
