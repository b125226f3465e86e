"""Planted bugs in how secrets and configs are tracked and sent to nodes."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from copy import deepcopy
from typing import Any

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.dispatcher.secrets_configs import SentDependencies, needed_by
from swarm.manager.core.store import View
from swarm.worker.core.data.following import restore_files

# A volume keeps the files of a release that has failed.
stub("failed-files-stay", restore_files, returns=())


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
