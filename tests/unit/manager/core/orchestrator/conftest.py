"""The cluster of the orchestrator's tests."""

import pytest

from tests.support.small_cluster import SmallCluster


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
