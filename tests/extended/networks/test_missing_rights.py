"""Nodes that can't have a router say why, and still serve published ports."""

from __future__ import annotations

import os

import pytest

from tests.daemons import check_log
from tests.e2e.networks.cluster import WAIT_S, Cluster, Machine, start_cluster
from tests.e2e.networks.traffic import list_published, wait_until_balanced
from tests.local_clusters import until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces and mounts need root"),
]

REASON_BY_NODE = {"n2": "CAP_NET_ADMIN", "n3": "nftables", "n4": "VXLAN"}

# All machines share one kernel, so a lack of VXLAN is imitated by asking it for an unknown driver.
HIDE_VXLAN = """
from swarm.worker.network.kernel.netlink import Netlink
supports_kind = Netlink.supports_kind
Netlink.supports_kind = lambda self, kind: supports_kind(self, kind.replace("vxlan", "unknown"))
"""


def start_limited_node(node: Machine, runtime: str) -> None:
    prefix = ""
    match REASON_BY_NODE.get(node.name):
        case "CAP_NET_ADMIN":
            prefix = "setpriv --bounding-set -net_admin --inh-caps -net_admin"
        case "nftables":
            node.shell("rm /usr/sbin/nft /usr/lib/*/libnftables.so*")
        case "VXLAN":
            node.path("/opt/sitecustomize.py").write_text(HIDE_VXLAN)
            prefix = "env PYTHONPATH=/opt"
    node.start_swarmd(runtime, prefix)


def wait_for_pending_reason(cluster: Cluster, service: str) -> str:
    def read_errors() -> str:
        return "".join(row.status.err for row in cluster.list_rows(service))

    return until(read_errors, WAIT_S, f"{service} says why it waits")


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_limited_nodes_say_why_and_serve_ports(runtime: str) -> None:
    with start_cluster(runtime, managers=1, workers=3, start_node=start_limited_node) as cluster:
        cluster.swarmctl("network create --driver overlay front")
        cluster.create_service("web", "--mode global -p 8080:80 -p 8080:80/udp")
        tasks = cluster.wait_for_tasks("web", 4)
        for udp in (False, True):
            wait_until_balanced(list_published(cluster), tasks, udp=udp)
        for node in cluster.nodes[1:]:
            name, reason = node.name, REASON_BY_NODE[node.name]
            assert reason in node.read_log()
            assert reason in cluster.swarmctl(f"node inspect --pretty {name}")
            cluster.create_service(name, f"--network front --constraint node.hostname=={name}")
            assert "network" in wait_for_pending_reason(cluster, name)
            assert reason in cluster.swarmctl(f"explain service {name}")
            check_log(name, node.read_log())
