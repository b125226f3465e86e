"""Checks that the cluster turns on no feature that a node lacks, and converts without a loss."""

from collections.abc import Sequence
from typing import cast

from simulator.violation import Violation
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.store import StoreChange

ALL_UPGRADED = "new features wait for all nodes"
CONVERTED_WHOLE = "a conversion keeps each task and each password"


def check_feature_level(cluster: Cluster, changes: Sequence[StoreChange]) -> None:
    for change in changes:
        if isinstance(change.new, api.Cluster):
            for name, machine in cluster.machines.items():
                if machine.description.engine.feature_level < change.new.feature_level:
                    raise Violation(ALL_UPGRADED, f"{name} lacks level {change.new.feature_level}")
        elif isinstance(change.old, api.ServiceRevision) and change.new:
            _check_conversion(change.old.spec, cast("api.ServiceRevision", change.new))


def _check_conversion(old: api.ServiceSpec, row: api.ServiceRevision) -> None:
    if old.task != row.spec.task or _list_guards(old) - _list_guards(row.spec):
        raise Violation(CONVERTED_WHOLE, f"revision {row.id} has lost something")


def _list_guards(spec: api.ServiceSpec) -> set[str]:
    """Return the middlewares of the spec's routers and domains."""
    labelled = (one for key, one in spec.annotations.labels.items() if key.endswith(".middlewares"))
    return {*labelled, *(",".join(domain.middlewares) for domain in spec.domains)} - {""}
