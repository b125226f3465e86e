"""The clusters that the network tests share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.linux.leftovers import check_new_logs, remove_objects
from tests.support.needs import require
from tests.support.networks.lab import SLOW_HEARTBEAT, STATE, Lab, Node, start_lab, start_local_lab


def start_node(node: Node, runtime: str) -> None:
    """Start swarmd. The machines n4 and n5 have smaller MTUs than the others."""
    # With offloads, virtual links carry packets of any size and hide mistakes with the MTU.
    node.run("ethtool --offload eth0 tx off gso off")
    if mtu := {"n4": 1400, "n5": 1280}.get(node.name):
        node.run(f"ip link set eth0 mtu {mtu}")
    node.start_swarmd(runtime)


@pytest.fixture(scope="session")
def shared_lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Yield five nodes. The fixture's parameter is "oci", "docker" or "local"."""
    require("conntrack", "ethtool", "iptables", "wg", "wireguard-go")
    kind = request.param
    starting = start_local_lab() if kind == "local" else start_lab(kind, start_node=start_node)
    with starting as started:
        started.swarmctl(
            f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT} --rebalance-after 0"
        )
        yield started


@pytest.fixture
def lab(shared_lab: Lab) -> Iterator[Lab]:
    """Yield the shared cluster, empty it afterwards, and fail if a node has logged a traceback."""
    shared_lab.wait_for_nodes()
    with check_new_logs({node.name: node.path(f"{STATE}/swarmd.log") for node in shared_lab.nodes}):
        yield shared_lab
        remove_objects(shared_lab.client)


@pytest.fixture
def refusing_machines(lab: Lab) -> Iterator[None]:
    """Let the machines refuse connections to overlay subnets, which would otherwise time out."""
    machines = {node.machine.name: node for node in lab.nodes}.values()
    subnets = "{ 10.0.0.0/16, 10.255.0.0/16 }"
    rule = f"type filter hook prerouting priority 0; ip daddr {subnets} reject with tcp reset;"
    for node in machines:
        node.run(f"nft 'table ip refuse {{ chain in {{ {rule} }}; }}'")
    yield
    for node in machines:
        node.run("nft delete table ip refuse")
