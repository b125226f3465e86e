"""Nodes that can't have a router say why, and send no task's traffic to another machine."""

from __future__ import annotations

import itertools

import pytest

from tests.support.linux.leftovers import check_log
from tests.support.needs import needs
from tests.support.networks.lab import Lab, Node, start_lab
from tests.support.networks.traffic import Target, wait_until_balanced
from tests.support.waiting import WAIT_S, until

pytestmark = needs("root", "ip")

REASON_BY_NODE = {"n2": "CAP_NET_ADMIN", "n3": "nftables", "n4": "VXLAN", "n5": "wireguard-tools"}

# All machines share one kernel, so a lack of VXLAN is imitated by asking it for an unknown driver.
HIDE_VXLAN = """
from swarm.worker.network.kernel.netlink import Netlink
supports_kind = Netlink.supports_kind
Netlink.supports_kind = lambda self, kind: supports_kind(self, kind.replace("vxlan", "unknown"))
"""


def start_limited_node(node: Node, runtime: str) -> None:
    prefix = ""
    match REASON_BY_NODE.get(node.name):
        case "CAP_NET_ADMIN":
            prefix = "setpriv --bounding-set -net_admin --inh-caps -net_admin"
        case "nftables":
            node.shell("rm /usr/sbin/nft /usr/lib/*/libnftables.so*")
        case "wireguard-tools":
            node.shell("rm /usr/bin/wg")
        case "VXLAN":
            node.path("/opt/sitecustomize.py").write_text(HIDE_VXLAN)
            prefix = "env PYTHONPATH=/opt"
    node.start_swarmd(runtime, prefix)


def wait_for_pending_reason(lab: Lab, service: str) -> str:
    def read_errors() -> str:
        return "".join(row.status.err for row in lab.list_rows(service))

    return until(read_errors, WAIT_S, f"{service} says why it waits")


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_limited_nodes_say_why_and_serve_ports(runtime: str) -> None:
    with start_lab(runtime, managers=1, workers=4, start_node=start_limited_node) as lab:
        lab.swarmctl("network create --driver overlay front")
        lab.create_service("web", "--mode global -p 8080:80 -p 8080:80/udp")
        # Docker has a default bridge. On oci, only the node with a router can connect a task.
        tasks = lab.wait_for_tasks("web", 5 if runtime == "docker" else 1)
        for task, udp in itertools.product(tasks, (False, True)):
            wait_until_balanced([Target(lab.outside, task.node.address, 8080)], [task], udp=udp)
        for node in lab.nodes[1:]:
            name, reason = node.name, REASON_BY_NODE[node.name]
            assert reason in node.read_log()
            assert reason in lab.swarmctl(f"node inspect --pretty {name}")
            lab.create_service(name, f"--network front --constraint node.hostname=={name}")
            assert reason in wait_for_pending_reason(lab, name)
            assert reason in lab.swarmctl(f"explain service {name}")
            check_log(name, node.read_log())
