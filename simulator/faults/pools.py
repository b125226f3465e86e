"""A fault that fills a machine's pool, so that its snapshots must give way."""

from __future__ import annotations

import random

from simulator.invariants import CheckedCluster
from simulator.scenario import GIB
from simulator.world import control
from simulator.world.volumes import POOL_BYTES, SNAPSHOT_BYTES


def fill_pool(cluster: CheckedCluster, rng: random.Random) -> control.Steps:
    """Let a writer take a pool's room in steps, and then delete its files."""
    machines = [one for one in cluster.machines.values() if one.containers.store.snapshots]
    if not machines:
        return False
    machine = rng.choice(machines)
    store = machine.containers.store
    cluster.invariants.retention.filled_names.add(machine.name)
    # A writer that is slow at first costs only the oldest snapshots.
    steps = [4 * GIB + SNAPSHOT_BYTES * (len(store.snapshots) - 1), 2 * GIB, GIB, 0]
    for unused_bytes in [*steps[: rng.randint(1, len(steps))], POOL_BYTES]:
        store.unused_bytes = unused_bytes
        cluster.note(machine.name, "has room in its pool:", store.pool_room_bytes)
        machine.agent.snapshots.report_room()
        yield rng.uniform(0.1, 2.0)
    return True
