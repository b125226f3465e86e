"""Injects exceptions to test that one failing service doesn't stop the reconciler.

A service that triggers an exception is called poisoned. Whether a service is poisoned depends only
on its name, its revision and the seed. So every leader hits the same exception, and updating the
service can make it go away. The exception is raised after the reconciler has made changes, which
the reconciler must then undo.
"""

from __future__ import annotations

from typing import Any

from simulator.invariants.quarantine import RESTART_POLICY, SCHEDULER, UPDATER, is_poisoned
from simulator.patching import Patch, Real
from simulator.scenario import POISON, Scenario
from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.updates import update_status
from swarm.manager.core.scheduler.scheduler import Scheduler


class PlantedError(Exception):
    """An injected exception that simulates a bug triggered by one service."""


class Poison:
    """Makes the reconciler raise exceptions for the scenario's poisoned services."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario

    def patches(self) -> list[Patch]:
        if POISON not in self._scenario.faults:
            return []
        assign = Scheduler._assign  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        return [
            Patch(assign, self._assign_task),
            Patch(update_status.start_update, self._start_update),
            Patch(slots.restart_task, self._restart_task),
        ]

    def _maybe_fail(self, place: str, service_name: str, revision: int) -> None:
        if is_poisoned(self._scenario, place, service_name, revision):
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
