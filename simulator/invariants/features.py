"""Checks that the cluster turns on no feature that one of its nodes lacks."""

from collections.abc import Sequence

from simulator.violation import Violation
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.store import StoreChange

ALL_UPGRADED = "new features wait for all nodes"


def check_feature_level(cluster: Cluster, changes: Sequence[StoreChange]) -> None:
    for change in changes:
        if isinstance(change.new, api.Cluster):
            for name, machine in cluster.machines.items():
                if machine.description.engine.feature_level < change.new.feature_level:
                    raise Violation(ALL_UPGRADED, f"{name} lacks level {change.new.feature_level}")
