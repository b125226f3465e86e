"""Networks keep out other networks' tasks, strangers and eavesdroppers."""

from __future__ import annotations

import itertools
import re
import socket
from collections.abc import Generator
from contextlib import contextmanager, suppress

import pytest

from swarm.worker.core.network.facts import DNS_ADDRESS
from tests.support.networks.callers import REQUEST
from tests.support.networks.lab import Lab, Node
from tests.support.networks.packets import (
    assert_refused,
    build_datagram,
    open_inbox,
    send_raw,
    send_vxlan,
)
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import Target, wait_for_answer, wait_until_balanced
from tests.support.waiting import WAIT_S, until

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
    for network in ("--internal swarm-proxy", "--internal back", "--opt encrypted vault"):
        lab.swarmctl(f"network create -d overlay {network}")
    for network in ("public", "front"):
        lab.swarmctl(f"network create -d overlay {network}")
    on_managers = "--mode global --constraint node.role==manager --network public"
    lab.create_service("proxy", f"{on_managers} --network swarm-proxy")
    lab.create_service("stranger", f"{on_managers} -p 8080:80")
    flags_by_name = {
        "plain": "",
        "internal": "--network back",
        "encrypted": "--network vault",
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


def test_encrypted_network_never_sends_clear_text(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.swarmctl("network create -d overlay --opt encrypted vault")
    lab.create_service(
        "web", "--replicas 4 --replicas-max-per-node 1 --network front --network vault"
    )
    caller, *_, task = tasks = lab.wait_for_tasks("web", 4)
    wait_until_balanced([Target(caller, "web.vault")], tasks)
    address = task.address_by_network["vault"]

    with capture_packets(caller.node) as clear:
        caller.ask(task.address_by_network["front"])
    with capture_packets(caller.node) as encrypted:
        for _ in range(1000):
            assert caller.ask(address).task_id == task.id
        assert caller.echo(address, 7, 10_000 * REQUEST) == 10_000 * REQUEST
        for node in (caller.node, task.node):
            node.break_wireguard()
            wait_for_answer(Target(caller, address), udp=True)

    def show_addresses(network: str) -> bytes:
        return b"".join(socket.inet_aton(end.address_by_network[network]) for end in (caller, task))

    assert all(text in clear for text in (REQUEST, task.id.encode(), show_addresses("front")))
    assert len(encrypted) > 20_000 * len(REQUEST)
    assert not any(
        text in encrypted for text in (REQUEST, task.id.encode(), show_addresses("vault"))
    )


def test_task_cannot_inject_packets_into_encrypted_tunnel(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay --opt encrypted vault")
    lab.create_service("db", "--replicas 2 --replicas-max-per-node 1 --network vault")
    victim, friend = lab.wait_for_tasks("db", 2)
    lab.create_service("attacker", f"--constraint node.hostname=={victim.node.name}")
    (attacker,) = lab.wait_for_tasks("attacker", 1)
    source, address = (task.address_by_network["vault"] for task in (friend, victim))
    wait_until_balanced([Target(friend, address)], [victim])
    tunnel = victim.node.run_in_router("ip -details link show vxe")
    number, port = map(int, re.findall(r"(?:vxlan id|dstport) (\d+)", tunnel))

    with open_inbox(victim) as inbox:
        send_vxlan(attacker, DNS_ADDRESS, port, number, build_datagram(source, address, b"forged"))
        send_raw(friend, address, build_datagram(source, address, b"genuine"))

        assert inbox.recv(100) == b"genuine"


def test_encrypted_task_runs_only_on_node_with_wireguard(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay --opt encrypted vault")
    lab.create_service("db", "--network vault --constraint node.hostname==n5")

    # The machine n5 lacks wireguard-go, so the result depends on the kernel that runs the tests.
    if lab.outside.run("unshare --net ip link add type wireguard && echo yes || true"):
        lab.wait_for_tasks("db", 1)
    else:
        until(lambda: lab.list_rows("db"), WAIT_S, "the task exists")
        assert "has no WireGuard" in lab.swarmctl("explain service db")
        assert [row.node_id for row in lab.list_rows("db")] == [""]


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
