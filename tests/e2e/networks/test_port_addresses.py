"""Ports that are published on one address, and the ports of a local cluster on localhost."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import suppress

import pytest

from tests.support.networks.callers import Answer
from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, Lab, Node
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import Target, wait_for_answer, wait_until_balanced
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.long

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


def occupy_port(machine: Node, address: str, port: int) -> socket.socket:
    """Listen on a port as soon as the proxy has closed it after the previous test."""

    def listen() -> socket.socket | None:
        with machine.entered(), suppress(OSError):
            return socket.create_server((address, port))

    listener = until(listen, WAIT_S, f"{address}:{port} is free")
    assert listener is not None
    return listener


@runs_on("oci")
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
        # The proxy serves the node itself.
        own = [Target(node, SECOND_ADDRESS, 8080), Target(node, "127.0.0.1", 8081)]
        wait_until_balanced(own, [task], udp=udp)

        assert node.try_asking("127.0.0.1", 8080, udp=udp) is None
        assert outside.try_asking(SECOND_ADDRESS, 8081, udp=udp) is None
        for each in lab.nodes:
            assert outside.try_asking(each.address, 8080, udp=udp) is None
            assert outside.try_asking(each.address, 8081, udp=udp) is None


@runs_on("oci")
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


@runs_on("local")
def test_local_cluster_answers_on_localhost_once_it_is_free(lab: Lab) -> None:
    laptop = lab.outside
    with occupy_port(laptop, "127.0.0.1", 8080):
        ports = (
            "-p 8080:80 -p 8080:80/udp -p 127.0.0.1:8081:80 -p published=8082,target=80,mode=host"
        )
        # The health check shows that commands in the container get the ulimit too.
        # The limit isn't nofile, because `runc exec` sometimes sets that wrongly (runc issue 4195).
        lab.create_service("web", f"--ulimit locks=500:600 {ports}")
        (task,) = lab.wait_for_tasks("web", 1)
        wait_until_balanced([Target(laptop, lab.nodes[0].address, 8080)], [task])
        wait_until_balanced([Target(laptop, "127.0.0.1", 8080)], [task], udp=True)
        wait_until_balanced([Target(laptop, "127.0.0.1", port) for port in (8081, 8082)], [task])
        assert not lab.client.services.get("web").port_faults

    wait_until_balanced([Target(laptop, "127.0.0.1", 8080)], [task])
    assert not any(laptop.try_asking(node.address, 8081) for node in lab.nodes)
    limit = lab.swarmctl(f"exec {task.id} busybox grep locks /proc/self/limits")
    assert limit.split() == ["Max", "file", "locks", "500", "600", "locks"]


@runs_on("local")
def test_waiting_command_names_the_program_that_has_a_port(lab: Lab) -> None:
    node = lab.nodes[1]
    with occupy_port(node, node.address, 8080):
        lab.swarmctl(f"service create --detach --name web -p 8080:80 {IMAGE_MOUNT} {IMAGE}")
        until(lambda: lab.client.services.get("web").port_faults, WAIT_S, "a fault is known")
        said = lab.swarmctl("service scale web=1 2>&1")
        assert f"WARNING: service web: Node {node.name} can't listen on port 8080/tcp" in said

    until(lambda: not lab.client.services.get("web").port_faults, WAIT_S, "the fault is gone")
