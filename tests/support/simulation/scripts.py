"""Lead a simulated cluster through a script, step by step."""

from collections.abc import Callable

from simulator.invariants import CheckedCluster
from simulator.scenario import Scenario
from simulator.trace import Trace

LOOK_S = 0.01


def start_cluster(scenario: Scenario) -> CheckedCluster:
    cluster = CheckedCluster(scenario, Trace())
    cluster.start_machines()
    return cluster


def seconds_until(
    cluster: CheckedCluster, condition: Callable[[], bool], at_most_s: float
) -> float:
    began = cluster.loop.now
    while not condition():
        assert cluster.loop.now - began < at_most_s, "it takes too long"
        cluster.loop.run_until(cluster.loop.now + LOOK_S)
    return cluster.loop.now - began
