"""Checks that only poisoned services are quarantined. `faults/poison.py` injects their errors."""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

from simulator.invariants import previews, releases, transfers
from simulator.scenario import POISON, Scenario
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import Store, StoreChange

SCHEDULER, UPDATER, RESTART_POLICY = "scheduler", "updater", "restart policy"
# This service stands for the proxy of the add-on https.
PROXY = "https_proxy"
# The fraction of service revisions for which the reconciler hits an injected exception.
_POISONED_SHARE = 0.1


def is_poisoned(scenario: Scenario, place: str, service_name: str, revision: int) -> bool:
    if service_name in (releases.MIGRATION, transfers.MIGRATION, *previews.MIGRATIONS, PROXY):
        return False  # Other services would wait forever, and the cluster would never be at rest.
    number = crc32(f"{scenario.seed}/{place}/{service_name}/{revision}".encode())
    return POISON in scenario.faults and number < _POISONED_SHARE * (1 << 32)


def check_quarantine(scenario: Scenario, changes: Sequence[StoreChange]) -> None:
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
        if is_placed and is_poisoned(scenario, SCHEDULER, new.service_name, new.revision):
            raise Violation(
                "changes made before an exception are undone",
                f"task {new.id} of {new.service_name} was placed on {new.node_id}",
            )


def quarantine_problem(scenario: Scenario, service: api.Service, store: Store) -> str | None:
    """Return a message if the reconciler still skips a service that no longer fails."""
    revisions = {task.revision for task in store.tasks_of_service(service.id)}
    revisions |= {service.revision, service.task_revision}
    places = (SCHEDULER, UPDATER, RESTART_POLICY)
    if any(is_poisoned(scenario, place, service.name, r) for place in places for r in revisions):
        return None
    return "is still quarantined after an update"
