"""Transactions whose last change is invalid, so that all earlier changes must be undone.

The API never builds such transactions. They test that the store applies any transaction atomically.
"""

from __future__ import annotations

import random
from copy import deepcopy

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.store.objects import deletion_of, replacement_of


def draw_doomed(rng: random.Random, view: View, ids: Ids) -> api.Transaction:
    """Return a random transaction whose last change fails and forces a rollback."""
    changes: list[api.Change] = []
    services, secrets, tasks = (
        list(view.services()),
        list(view.rows(api.Secret)),
        list(view.tasks()),
    )
    if services and rng.random() < 0.8:
        changes += _recreate_service(rng.choice(services), ids)
    if secrets and rng.random() < 0.5:
        changes += _recreate_secret(rng.choice(secrets), ids)
    for task in rng.sample(tasks, min(len(tasks), rng.randint(0, 3))):
        changes.append(deletion_of(api.TABLE_TASK, task.id))
    changes.append(deletion_of(api.TABLE_NODE, "nobody"))
    return api.Transaction(who="doomed", changes=changes)


def _recreate_service(old: api.Service, ids: Ids) -> list[api.Change]:
    changed = deepcopy(old)
    changed.start_error = "another"
    namesake = deepcopy(old)
    namesake.id = ids.new()
    return [
        replacement_of(changed),
        deletion_of(api.TABLE_SERVICE, old.id),
        api.Change(create=api.Object(service=namesake)),
    ]


def _recreate_secret(old: api.Secret, ids: Ids) -> list[api.Change]:
    """Return changes that delete and recreate a secret. They are rejected if a service uses it."""
    namesake = deepcopy(old)
    namesake.id = ids.new()
    return [deletion_of(api.TABLE_SECRET, old.id), api.Change(create=api.Object(secret=namesake))]
