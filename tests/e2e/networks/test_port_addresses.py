"""Ports that are published on one address."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.networks.callers import Answer
from tests.support.networks.lab import Lab, Node
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import Target, wait_for_answer, wait_until_balanced
from tests.support.waiting import WAIT_S, until

pytestmark = runs_on("oci")


SECOND_ADDRESS = "192.0.2.7"


@pytest.fixture
def node(lab: Lab) -> Iterator[Node]:
    """Yield a node that has a second address, which the outside machine can reach."""
    node = lab.nodes[0]
    node.run(f"ip address add {SECOND_ADDRESS}/32 dev eth0")
    lab.outside.run(f"ip route add {SECOND_ADDRESS} via {node.address}")
    yield node
    lab.outside.run(f"ip route delete {SECOND_ADDRESS}")
    node.run(f"ip address delete {SECOND_ADDRESS}/32 dev eth0")


def publish(address: str, published: int, mode: str = "ingress") -> str:
    port = f"host_ip={address},published={published},target=80,mode={mode}"
    return f"-p {port} -p {port},protocol=udp"


def wait_for_router(target: Target, expected: Answer, *, udp: bool = False) -> None:
    """Wait for an answer with the client's own address. The proxy's answers don't have it."""
    until(lambda: wait_for_answer(target, udp=udp) == expected, WAIT_S, f"{expected} at {target}")


@pytest.mark.parametrize("mode", ["ingress", "host"])
def test_port_is_open_only_on_its_address(lab: Lab, node: Node, mode: str) -> None:
    home = node if mode == "host" else lab.nodes[1]
    ports = f"{publish(SECOND_ADDRESS, 8080, mode)} {publish('127.0.0.1', 8081, mode)}"
    lab.create_service("web", f"--constraint node.hostname=={home.name} {ports}")
    (task,) = lab.wait_for_tasks("web", 1)
    outside = lab.outside

    for udp in (False, True):
        expected = Answer(task.id, outside.address)
        wait_for_router(Target(outside, SECOND_ADDRESS, 8080), expected, udp=udp)
        own = [Target(node, SECOND_ADDRESS, 8080), Target(node, "127.0.0.1", 8081)]
        wait_until_balanced(own, [task], udp=udp)

        assert node.try_asking("127.0.0.1", 8080, udp=udp) is None
        assert outside.try_asking(SECOND_ADDRESS, 8081, udp=udp) is None
        for each in lab.nodes:
            assert outside.try_asking(each.address, 8080, udp=udp) is None
            assert outside.try_asking(each.address, 8081, udp=udp) is None


def test_two_services_share_a_port_on_two_addresses(lab: Lab, node: Node) -> None:
    lab.create_service("first", publish(node.address, 8080))
    lab.create_service("second", publish(SECOND_ADDRESS, 8080))
    (first,), (second,) = lab.wait_for_tasks("first", 1), lab.wait_for_tasks("second", 1)
    outside = lab.outside

    for udp in (False, True):
        wait_until_balanced([Target(outside, SECOND_ADDRESS, 8080)], [second], udp=udp)
        wait_until_balanced([Target(outside, node.address, 8080)], [first], udp=udp)

    lab.swarmctl("service rm second")
    wait_for_router(Target(outside, node.address, 8080), Answer(first.id, outside.address))
    # The proxy is a process of its own, and may close the port later than the router changes.
    until(lambda: outside.try_asking(SECOND_ADDRESS, 8080) is None, WAIT_S, "the port is closed")
