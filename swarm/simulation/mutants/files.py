"""Bugs in what becomes of secrets and configs."""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.dispatcher.dependencies import SentDependencies, needed_by
from swarm.manager.core.store import View
from swarm.manager.core.store.naming_index import revisions_in_use
from swarm.manager.core.store.settling import DirtyServices
from swarm.manager.core.store.tables import Tables
from swarm.simulation.mutants.patches import Maker, Patch, everywhere


def secret_kept() -> list[Patch]:
    """A node is never told that none of its tasks needs a secret any more."""

    def withdrawn(self: SentDependencies) -> tuple[list[str], list[str], list[str]]:
        del self
        return [], [], []

    return [(SentDependencies, "withdraw_unused", withdrawn)]


def secret_in_use_goes() -> list[Patch]:
    """Whether services use a secret is not looked at when it is removed."""

    def services_using(self: Tables, table: Any, key: str) -> list[str]:
        del self, table, key
        return []

    return [(Tables, "services_using", services_using)]


def secrets_of_paused_update() -> list[Patch]:
    """What a paused update may go back to counts as unused."""

    def in_use(table: Any, service: api.Service) -> tuple[int, ...]:
        if table == api.TABLE_IMAGE or service.update.state == api.UPDATE_STATE_UPDATING:
            return service.revision, service.previous_revision
        return (service.revision,)

    return everywhere(revisions_in_use, in_use)


def secrets_of_old_tasks() -> list[Patch]:
    """Only what the newest spec names counts as used, though tasks of an older one still run."""

    def wants(*_: Any) -> bool:
        return False

    return [(DirtyServices, "has_desired_tasks", wants)]


def secrets_of_history() -> list[Patch]:
    """A secret counts as used as long as history keeps a task that had it."""

    def wants(self: DirtyServices, service_id: str, revision: int) -> bool:
        return self.revision_uses(service_id, revision) > 0

    return [(DirtyServices, "has_desired_tasks", wants)]


def secrets_of_newest_spec() -> list[Patch]:
    """A node is given what the service's newest spec names, whatever its task runs."""

    def needed(task: api.Task | None, view: View) -> Any:
        service = view.service(task.service_id) if task is not None else None
        if task is None or service is None:
            return needed_by(task, view)
        newest = api.Task()
        newest.CopyFrom(task)
        newest.revision = service.task_revision
        return needed_by(newest, view)

    return everywhere(needed_by, needed)


def secret_goes_with_first() -> list[Patch]:
    """When one of a node's tasks needs a secret no more, it is withdrawn from all of them."""
    put = SentDependencies.set_needs

    def first(self: Any, task_id: str, needed: Any) -> None:
        gone = set(self._needs.get(task_id, ())) - set(needed)
        put(self, task_id, needed)
        for key in gone:
            for user in self._users.pop(key, {}):
                self._needs[user] = tuple(k for k in self._needs[user] if k != key)

    return [(SentDependencies, "set_needs", first)]


MAKERS: dict[str, Maker] = {
    "secret-in-use-goes": secret_in_use_goes,
    "secret-goes-with-first": secret_goes_with_first,
    "secret-kept": secret_kept,
    "secrets-of-history": secrets_of_history,
    "secrets-of-newest-spec": secrets_of_newest_spec,
    "secrets-of-old-tasks": secrets_of_old_tasks,
    "secrets-of-paused-update": secrets_of_paused_update,
}
