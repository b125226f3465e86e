"""The clusters that the network tests share."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.daemons import check_log
from tests.e2e.networks.cluster import Cluster, Machine, start_cluster, start_local_cluster
from tests.engine import missing_for_engine


def start_node(node: Machine, runtime: str) -> None:
    """Start swarmd. The machine n4 has a smaller MTU than the others, and n5 lacks wireguard-go."""
    # With offloads, virtual links carry packets of any size and hide mistakes with the MTU.
    node.run("ethtool --offload eth0 tx off gso off")
    if node.name == "n4":
        node.run("ip link set eth0 mtu 1400")
    if node.name == "n5":
        node.shell("rm -f /usr/bin/wireguard /usr/bin/wireguard-go")
    node.start_swarmd(runtime)


@pytest.fixture(scope="package")
def shared_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Yield five nodes. The fixture's parameter is "oci", "docker" or "local"."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces and mounts need root")
    if request.param == "docker" and (missing := missing_for_engine()):
        pytest.skip(missing)
    if request.param == "local":
        starting = start_local_cluster()
    else:
        starting = start_cluster(request.param, start_node=start_node)
    with starting as started:
        yield started


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Iterator[Cluster]:
    """Yield the shared cluster, empty it afterwards, and fail if a node has logged a traceback."""
    shared_cluster.wait_for_nodes()
    offsets = {node: len(node.read_log()) for node in shared_cluster.nodes}
    yield shared_cluster
    try:
        shared_cluster.remove_everything()
    finally:
        for node, offset in offsets.items():
            log = node.read_log()[offset:]
            print(f"The log of {node.name}:\n{log}")
            check_log(node.name, log)
