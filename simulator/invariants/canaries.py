"""Checks that an update stays on its canaries until it is promoted."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.modes import replicas_of
from swarm.model.services.settings import CANARY
from swarm.model.services.updates import has_canary, is_rolling_back

_STAYS = "an update with a canary reaches no further replica"


class CanaryInvariants:
    """Checks new tasks against their service's canary, and why each canary grows or ends."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._service_by_id: dict[str, api.Service] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if isinstance(new, api.Service):
                self._service_by_id[new.id] = new
                if isinstance(old, api.Service) and has_canary(old):
                    self._check_service(old, new)
            elif isinstance(new, api.Task) and old is None:
                self._check_task(new)

    def _check_task(self, task: api.Task) -> None:
        service = self._service_by_id.get(task.service_id)
        if service is None or not has_canary(service) or task.slot in service.canary.slots:
            return
        if task.revision == service.task_revision:
            raise Violation(
                _STAYS, f"task {short_id(task.id)} of {service.name} has r{task.revision}"
            )

    def _check_service(self, old: api.Service, new: api.Service) -> None:
        spec = self._mirror.spec_of(new)
        count = CANARY.value_in(spec)
        most = min(count, replicas_of(new, spec) - 1)
        if set(new.canary.slots) - set(old.canary.slots) and len(new.canary.slots) > most:
            raise Violation(_STAYS, f"{new.name} has the canaries {list(new.canary.slots)}")
        keeps_tasks = old.revision != new.revision and old.task_revision == new.task_revision
        if keeps_tasks and count and not (has_canary(new) or is_rolling_back(new)):
            raise Violation(_STAYS, f"r{new.revision} of {new.name} has promoted it")
