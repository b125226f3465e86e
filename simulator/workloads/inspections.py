"""Runs `explain` and `--plan` in the middle of the faults, when users need them most."""

from __future__ import annotations

import random

from simulator.violation import Violation
from simulator.world import control
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import RandomIds, Store


def inspect_cluster(host: ManagerHost | None, rng: random.Random) -> control.Steps:
    """Explain every service, task and node, and plan a drain. None of this may raise."""
    yield 0.0
    if host is None or not host.running or not host.store.nodes():
        return
    store = Store.restore(host.store.snapshot(1, 1, api.ConfState()).pieces())
    node = rng.choice(list(store.nodes()))
    drain = api.UpdateNodeRequest(node_id=node.id, version=node.meta.version, spec=node.spec)
    drain.spec.availability = api.NODE_AVAILABILITY_DRAIN
    requests = [
        *(api.ExplainRequest(service=row.id) for row in store.services()),
        *(api.ExplainRequest(task=row.id) for row in store.tasks()),
        *(api.ExplainRequest(node=row.id) for row in store.nodes()),
    ]
    try:
        for request in requests:
            explain(store, request, host.now_ns())
        changes = [api.PlannedChange(update_node=drain)]
        plan(store, changes, RandomIds(rng.getrandbits), host.now_ns())
    except Exception as error:
        raise Violation("explain and --plan always answer", f"{host.name}: {error!r}") from error
    host.cluster.goals.reach("inspections", "explained")
