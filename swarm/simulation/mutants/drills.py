"""Planted bugs in the drill."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Collection

from swarm import api
from swarm.manager.core.planning import drill
from swarm.manager.core.store import Store
from swarm.manager.core.store.objects import deletion_of
from swarm.simulation.patching import Real, mutant


@mutant(drill._mark_down)
def drill_ignores_volumes(real: Real, store: Store, node_ids: Collection[str], now_ns: int) -> None:
    """Plant a bug in which the drill's scheduler doesn't know where the data is."""
    real(store, node_ids, now_ns)
    changes = [deletion_of(api.TABLE_VOLUME_RECORD, row.id) for row in store.rows(api.VolumeRecord)]
    for node in store.nodes():
        forgetful = api.Change(replace=api.Object(node=node), expected_version=node.meta.version)
        forgetful.replace.node.description.ClearField("volumes")
        changes.append(forgetful)
    payload = api.LogPayload(transactions=[api.Transaction(changes=changes)])
    store.apply(store.applied_index + 1, 0, payload)
