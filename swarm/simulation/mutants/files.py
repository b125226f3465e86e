"""Planted bugs in how secrets and configs are tracked and sent to nodes."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from copy import deepcopy
from typing import Any

from swarm import api
from swarm.manager.core.dispatcher.secrets_configs import SentDependencies, needed_by
from swarm.manager.core.store import View
from swarm.manager.core.store.dirty_services import DirtyServices
from swarm.manager.core.store.tables import Tables, revisions_in_use
from swarm.simulation.patching import Real, mutant, stub


@mutant(SentDependencies.withdraw_unused)
def secret_kept(real: Real, self: SentDependencies) -> tuple[list[str], list[str], list[str]]:
    """Plant a bug that leaves secrets on a node after its tasks stop needing them."""
    return [], [], []


@mutant(Tables.services_using)
def secret_in_use_goes(real: Real, self: Tables, table: Any, key: str) -> list[str]:
    """Plant a bug that allows a secret to be removed while in use."""
    return []


@mutant(revisions_in_use)
def secrets_of_paused_update(real: Real, table: Any, service: api.Service) -> tuple[int, ...]:
    """Plant a bug that treats a secret as unused although a rollback could still need it."""
    if table == api.TABLE_IMAGE or service.update.state == api.UPDATE_STATE_UPDATING:
        return service.revision, service.previous_revision
    return (service.revision,)


@mutant(DirtyServices.has_desired_tasks)
def secrets_of_history(real: Real, self: DirtyServices, service_id: str, revision: int) -> bool:
    """Plant a bug that treats a secret as in use although only finished tasks refer to it."""
    return self.revision_uses(service_id, revision) > 0


@mutant(needed_by)
def secrets_of_newest_spec(real: Real, task: api.Task | None, view: View) -> Any:
    """Plant a bug that gives an old task the secrets of its service's latest spec."""
    service = view.service(task.service_id) if task is not None else None
    if task is None or service is None:
        return real(task, view)
    newest = deepcopy(task)
    newest.revision = service.task_revision
    return real(newest, view)


@mutant(SentDependencies.set_needs)
def secret_goes_with_first(real: Real, self: SentDependencies, task_id: str, needed: Any) -> None:
    """Plant a bug that removes a shared secret from a node while another task still needs it."""
    gone = set(self._needs.values_by_id.get(task_id, ())) - set(needed)
    real(self, task_id, needed)
    for key in gone:
        for user in self._needs.ids_by_value.pop(key, {}):
            self._needs.values_by_id[user] = tuple(
                k for k in self._needs.values_by_id[user] if k != key
            )


# This planted bug treats a secret as unused while tasks of an older service revision still use it.
stub("secrets-of-old-tasks", DirtyServices.has_desired_tasks, returns=False)
