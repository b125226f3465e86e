"""Nodes that can't have a pool still run a stack with data, and say why it has no standby."""

from tests.support.needs import POOL, needs
from tests.support.networks.lab import Node, deploy, start_lab

pytestmark = needs(*POOL)

LACK = "the machine has no loop devices"


def start_without_loop_devices(node: Node, runtime: str) -> None:
    node.shell("mount --bind /dev/null /dev/loop-control")
    node.shell("mount -o remount,bind,nodev /dev/loop-control")
    node.start_swarmd(runtime)


def test_data_runs_on_nodes_without_loop_devices() -> None:
    with start_lab(workers=0, start_node=start_without_loop_devices) as lab:
        deploy(lab, "shop", "services: {db: {image: swarm/demo, volumes: [/data]}}")
        assert LACK in lab.swarmctl("explain cluster || true")
        assert LACK in lab.swarmctl("drill || true")
        assert [node.read_log().count(LACK) for node in lab.nodes] == [1, 1, 1]
