"""Networks keep out other networks' tasks, strangers and eavesdroppers."""

from __future__ import annotations

import itertools
import socket
from collections.abc import Generator
from contextlib import contextmanager, suppress

import pytest

from tests.support.networks.callers import REQUEST
from tests.support.networks.lab import Lab, Node
from tests.support.networks.packets import (
    assert_refused,
)
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import (
    Target,
    list_published,
    wait_for_answer,
    wait_until_balanced,
)

pytestmark = runs_on("oci")


# Python's socket module lacks these two constants of Linux.
ETH_P_ALL, SO_RCVBUFFORCE = 3, 33


def test_tasks_cannot_reach_each_other_through_ingress(lab: Lab) -> None:
    lab.create_service("web", "--replicas 6 -p 8080:80")

    for caller, task in itertools.permutations(lab.wait_for_tasks("web", 6), 2):
        assert_refused(caller, task.address_by_network["ingress"])


@pytest.mark.usefixtures("refusing_machines")
def test_domain_opens_one_port_and_only_to_the_proxy(lab: Lab) -> None:
    """Any task on the network swarm-proxy counts as the proxy. The servers also have port 7."""
    for network in ("--internal swarm-proxy", "--internal back", "public", "front"):
        lab.swarmctl(f"network create -d overlay {network}")
    on_managers = "--mode global --constraint node.role==manager --network public"
    lab.create_service("proxy", f"{on_managers} --network swarm-proxy")
    lab.create_service("stranger", f"{on_managers} -p 8080:80")
    flags_by_name = {
        "plain": "",
        "internal": "--network back",
        "dnsrr": "--network front --endpoint-mode dnsrr",
    }
    for name, flags in flags_by_name.items():
        lab.create_service(name, f"--constraint node.hostname==n2 --domain {name}.test:80 {flags}")
    proxies, strangers = (lab.wait_for_tasks(name, 3) for name in ("proxy", "stranger"))
    task_by_name = {name: lab.wait_for_tasks(name, 1)[0] for name in flags_by_name}

    for name, task in task_by_name.items():
        virtual, own = lab.find_virtual_address(name, "swarm-proxy"), task.address_by_network
        wait_until_balanced([Target(proxy, virtual) for proxy in proxies], [task])
        others = [*strangers, *(other for other in task_by_name.values() if other != task)]
        for caller in (*proxies, *others):
            for address, port in itertools.product((virtual, *own.values()), (80, 7)):
                if (address, port) != (virtual, 80) or caller in others:
                    assert_refused(caller, address, port)
        for proxy in proxies:
            assert_refused(task, proxy.address_by_network["swarm-proxy"])
    assert proxies[0].try_asking(virtual, udp=True) is None
    assert_refused(task_by_name["internal"], lab.outside.address)
    assert task_by_name["plain"].ask(lab.outside.address).task_id == "outside"


def test_no_clear_text_crosses_the_cable(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", "--replicas 2 --replicas-max-per-node 1 --network front -p 8080:80")
    caller, task = tasks = lab.wait_for_tasks("web", 2)
    wait_until_balanced([Target(caller, "web"), *list_published(lab)], tasks)
    address = task.address_by_network["front"]
    entrance = next(node for node in lab.nodes if node not in (caller.node, task.node))

    with capture_packets(entrance) as visit:
        entrance.ask(entrance.address, 8080)
        entrance.ask("127.0.0.1", 8080)
    with capture_packets(caller.node) as calls:
        assert caller.echo(address, 7, 10_000 * REQUEST) == 10_000 * REQUEST
        for node in (caller.node, task.node):
            node.break_wireguard()
            wait_for_answer(Target(caller, address), udp=True)

    addresses = b"".join(socket.inet_aton(end.address_by_network["front"]) for end in tasks)
    assert len(calls) > 20_000 * len(REQUEST)
    for text in (REQUEST, caller.id.encode(), task.id.encode(), addresses):
        assert text not in visit + calls


@contextmanager
def capture_packets(node: Node) -> Generator[bytearray]:
    """Yield a buffer that, after the block, holds all packets between the node and the switch."""
    with node.entered():
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    with tap:
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
        tap.bind(("eth0", ETH_P_ALL))
        packets = bytearray()
        yield packets
        with suppress(BlockingIOError):
            while True:
                packets += tap.recv(1 << 16, socket.MSG_DONTWAIT)
