"""Tests of worst-case failure detection and election times, measured in virtual time."""

from __future__ import annotations

import pytest

from simulator.invariants import CheckedCluster
from simulator.scenario import Scenario
from swarm import api
from tests.support.simulation.scripts import seconds_until, start_cluster


def states(cluster: CheckedCluster) -> dict[str, int]:
    leader = cluster.leader()
    return {} if leader is None else {n.id: n.status.state for n in leader.store.nodes()}


@pytest.mark.parametrize("seed", range(40))
def test_lost_worker_is_marked_down_within_five_seconds(seed: int) -> None:
    # Delay every tick slightly, as on a busy machine.
    cluster = start_cluster(Scenario(seed, workers=3, tick_late_s=0.005 * (seed % 5)))

    def all_ready() -> bool:
        found = states(cluster)
        return bool(found) and set(found.values()) == {api.NODE_STATE_READY}

    seconds_until(cluster, all_ready, 10.0)
    # Each seed cuts the power at a different point between two heartbeats.
    cluster.loop.run_until(cluster.loop.now + 2.0 + seed / 40)
    assert all_ready()
    workers = [m for m in cluster.machines.values() if m.manager is None]
    lost = workers[seed % len(workers)]
    lost.power_off()
    took_s = seconds_until(
        cluster, lambda: states(cluster).get(lost.name) == api.NODE_STATE_DOWN, 10.0
    )
    assert took_s < 4.85


@pytest.mark.parametrize("seed", range(5))
def test_only_manager_leads_immediately_after_each_restart(seed: int) -> None:
    cluster = start_cluster(Scenario(seed, managers=1))
    machine = next(iter(cluster.machines.values()))
    assert machine.manager is not None
    for _ in range(3):
        took_s = seconds_until(cluster, lambda: cluster.leader() is not None, 5.0)
        assert took_s < 0.1, "it need not wait for the word of a leader"
        cluster.loop.run_until(cluster.loop.now + 0.05)
        machine.manager.crash()
        machine.manager.start()
