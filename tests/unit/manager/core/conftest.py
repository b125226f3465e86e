"""The small cluster on which the core's tests run the reconciler."""

import pytest

from tests.support.cores.routed_cluster import create_network, report_path
from tests.support.cores.small_cluster import SmallCluster


@pytest.fixture(scope="session")
def new_cluster() -> type[SmallCluster]:
    return SmallCluster


@pytest.fixture
def cluster() -> SmallCluster:
    """Return a cluster with the three nodes a, b and c."""
    small = SmallCluster()
    for name in "abc":
        small.add_node(name)
    return small


@pytest.fixture
def routed(cluster):
    """Return a cluster whose three nodes can have networks."""
    for name in "abc":
        report_path(cluster, name)
    create_network(cluster, "ingress", ingress=True)
    yield cluster
    cluster.store.check()
