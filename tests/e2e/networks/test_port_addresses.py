"""Ports that are published on one address, and the ports of a local cluster on localhost."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from tests.e2e.networks.callers import Answer, Caller
from tests.e2e.networks.cluster import IMAGE, IMAGE_MOUNT, WAIT_S, Cluster, Machine
from tests.e2e.networks.settings import runs_on
from tests.local_clusters import until

pytestmark = pytest.mark.long

SECOND_ADDRESS = "192.0.2.7"


@pytest.fixture
def node(cluster: Cluster) -> Iterator[Machine]:
    """Yield a node that has a second address, which the outside machine can reach."""
    node = cluster.nodes[0]
    node.run(f"ip address add {SECOND_ADDRESS}/32 dev eth0")
    cluster.outside.run(f"ip route add {SECOND_ADDRESS} via {node.address}")
    yield node
    cluster.outside.run(f"ip route delete {SECOND_ADDRESS}")
    node.run(f"ip address delete {SECOND_ADDRESS}/32 dev eth0")


def publish(address: str, published: int, mode: str = "ingress") -> str:
    port = f"host_ip={address},published={published},target=80,mode={mode}"
    return f"-p {port} -p {port},protocol=udp"


def wait_for_answer(
    caller: Caller, address: str, port: int, expected: Answer | str, *, udp: bool = False
) -> None:
    """Wait for an answer. If `expected` is only a task's id, the client's address may be any."""

    def is_answered() -> bool:
        answer = caller.try_asking(address, port, udp=udp)
        return answer is not None and expected in (answer, answer.task_id)

    until(is_answered, WAIT_S, f"{address}:{port} answers with {expected}")


@runs_on("oci")
@pytest.mark.parametrize("mode", ["ingress", "host"])
def test_port_is_open_only_on_its_address(cluster: Cluster, node: Machine, mode: str) -> None:
    home = node if mode == "host" else cluster.nodes[1]
    ports = f"{publish(SECOND_ADDRESS, 8080, mode)} {publish('127.0.0.1', 8081, mode)}"
    cluster.create_service("web", f"--constraint node.hostname=={home.name} {ports}")
    (task,) = cluster.wait_for_tasks("web", 1)
    outside = cluster.outside

    for udp in (False, True):
        # Only the kernel's path keeps the client's address. The proxy serves the node itself.
        wait_for_answer(outside, SECOND_ADDRESS, 8080, Answer(task.id, outside.address), udp=udp)
        wait_for_answer(node, SECOND_ADDRESS, 8080, task.id, udp=udp)
        wait_for_answer(node, "127.0.0.1", 8081, task.id, udp=udp)

        assert node.try_asking("127.0.0.1", 8080, udp=udp) is None
        assert outside.try_asking(SECOND_ADDRESS, 8081, udp=udp) is None
        for each in cluster.nodes:
            assert outside.try_asking(each.address, 8080, udp=udp) is None
            assert outside.try_asking(each.address, 8081, udp=udp) is None


@runs_on("oci")
def test_two_services_share_a_port_on_two_addresses(cluster: Cluster, node: Machine) -> None:
    cluster.create_service("first", publish(node.address, 8080))
    cluster.create_service("second", publish(SECOND_ADDRESS, 8080))
    (first,), (second,) = cluster.wait_for_tasks("first", 1), cluster.wait_for_tasks("second", 1)
    outside = cluster.outside

    for udp in (False, True):
        wait_for_answer(outside, SECOND_ADDRESS, 8080, second.id, udp=udp)
        wait_for_answer(outside, node.address, 8080, first.id, udp=udp)

    cluster.swarmctl("service rm second")
    wait_for_answer(outside, node.address, 8080, Answer(first.id, outside.address))
    # The proxy is a process of its own, and may close the port later than the router changes.
    until(lambda: outside.try_asking(SECOND_ADDRESS, 8080) is None, WAIT_S, "the port is closed")


@runs_on("local")
def test_local_cluster_answers_on_localhost_once_it_is_free(cluster: Cluster) -> None:
    laptop = cluster.outside
    with laptop.entered():
        other_program = socket.create_server(("127.0.0.1", 8080))
    with other_program:
        ports = (
            "-p 8080:80 -p 8080:80/udp -p 127.0.0.1:8081:80 -p published=8082,target=80,mode=host"
        )
        # The health check shows that commands in the container get the ulimit too.
        cluster.create_service("web", f"--ulimit nofile=500:600 {ports}")
        (task,) = cluster.wait_for_tasks("web", 1)
        wait_for_answer(laptop, cluster.nodes[0].address, 8080, task.id)
        wait_for_answer(laptop, "127.0.0.1", 8080, task.id, udp=True)
        wait_for_answer(laptop, "127.0.0.1", 8081, task.id)
        wait_for_answer(laptop, "127.0.0.1", 8082, task.id)
        assert not cluster.client.services.get("web").port_faults

    wait_for_answer(laptop, "127.0.0.1", 8080, task.id)
    assert not any(laptop.try_asking(node.address, 8081) for node in cluster.nodes)
    assert cluster.swarmctl(f"exec {task.id} sh -c 'ulimit -n'") == "500\n"


@runs_on("local")
def test_waiting_command_names_the_program_that_has_a_port(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    with node.entered():
        other_program = socket.create_server((node.address, 8080))
    with other_program:
        cluster.swarmctl(f"service create --detach --name web -p 8080:80 {IMAGE_MOUNT} {IMAGE}")
        until(lambda: cluster.client.services.get("web").port_faults, WAIT_S, "a fault is known")
        said = cluster.swarmctl("service scale web=1 2>&1")
        assert f"WARNING: service web: Node {node.name} can't listen on port 8080/tcp" in said

    until(lambda: not cluster.client.services.get("web").port_faults, WAIT_S, "the fault is gone")
