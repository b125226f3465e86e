"""Injects exceptions to test that one failing service doesn't stop the reconciler.

A service that triggers an exception is called poisoned. Whether a service is poisoned depends only
on its name, its revision and the seed. So every leader hits the same exception, and updating the
service can make it go away. The exception is raised after the reconciler has made changes, which
the reconciler must then undo.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from zlib import crc32

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator import update_status
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import Store, StoreChange
from swarm.simulation.patching import Patch, Real
from swarm.simulation.violation import Violation
from swarm.simulation.workloads.releases import MIGRATION

SCHEDULER, UPDATER, RESTART_POLICY = "scheduler", "updater", "restart policy"


class PlantedError(Exception):
    """An injected exception that simulates a bug triggered by one service."""


class Poison:
    """Makes the reconciler raise exceptions for a given fraction (`share`) of service specs."""

    def __init__(self, seed: int, share: float) -> None:
        self._seed = seed
        self._share = share

    def fails_on(self, place: str, service_name: str, revision: int) -> bool:
        if service_name == MIGRATION:
            return False  # Its release would wait forever, and the cluster would never be at rest.
        number = crc32(f"{self._seed}/{place}/{service_name}/{revision}".encode())
        return number < self._share * (1 << 32)

    def patches(self) -> list[Patch]:
        if not self._share:
            return []
        assign = Scheduler._assign  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        return [
            Patch(assign, self._assign_task),
            Patch(update_status.start_update, self._start_update),
            Patch(slots.restart_task, self._restart_task),
        ]

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        """Check that the reconciler fails only on injected errors, and undoes its partial work."""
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
                    "changes made before an exception are undone",
                    f"task {new.id} of {new.service_name} was placed on {new.node_id}",
                )

    def quarantine_problem(self, service: api.Service, store: Store) -> str | None:
        """Return a message if the reconciler still skips a service that no longer fails."""
        revisions = {task.revision for task in store.tasks_of_service(service.id)}
        revisions |= {service.revision, service.task_revision}
        places = (SCHEDULER, UPDATER, RESTART_POLICY)
        if any(self.fails_on(place, service.name, r) for place in places for r in revisions):
            return None
        return "is still quarantined after an update"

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
