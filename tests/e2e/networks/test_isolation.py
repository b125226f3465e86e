"""Networks keep out other networks' tasks, strangers and eavesdroppers."""

from __future__ import annotations

import itertools
import re
import socket
import struct
from collections.abc import Generator
from contextlib import contextmanager, suppress

import pytest

from swarm.worker.core.network.facts import DNS_ADDRESS, node_mac
from tests.support.networks.callers import REQUEST, TIMEOUT_S, Caller, LookupFailedError
from tests.support.networks.lab import OUTSIDE_NAME, Lab, Node, Task
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import Target, wait_for_answer, wait_until_balanced
from tests.support.waiting import WAIT_S, until

pytestmark = runs_on("oci")


VXLAN_PORT = 2378
INBOX_PORT = 9000
# Python's socket module lacks these two constants of Linux.
ETH_P_ALL, SO_RCVBUFFORCE = 3, 33


@pytest.mark.usefixtures("refusing_machines")
def test_only_tasks_that_share_a_network_reach_each_other(lab: Lab) -> None:
    for network in "abc":
        lab.swarmctl(f"network create -d overlay {network}")
    # The letters of a service's name are its networks.
    replicas = {"a": 3, "b": 2, "c": 3, "ab": 1}
    for name, count in replicas.items():
        networks = " ".join(f"--network {network}" for network in name)
        lab.create_service(name, f"--replicas {count} {networks}")
    tasks = {name: lab.wait_for_tasks(name, count) for name, count in replicas.items()}

    for caller, name in itertools.product(itertools.chain(*tasks.values()), tasks):
        if caller.address_by_network.keys() & set(name):
            wait_until_balanced([Target(caller, name)], tasks[name])
        else:
            with pytest.raises(LookupFailedError, match="NXDOMAIN"):
                caller.resolve(name)
        for task, network in itertools.product(tasks[name], name):
            address = task.address_by_network[network]
            if network in caller.address_by_network:
                assert caller.ask(address) == (task.id, caller.address_by_network[network])
            else:
                assert_refused(caller, address)
                assert_refused(caller, lab.find_virtual_address(name, network))


def test_tasks_cannot_reach_each_other_through_ingress(lab: Lab) -> None:
    lab.create_service("web", "--replicas 6 -p 8080:80")

    for caller, task in itertools.permutations(lab.wait_for_tasks("web", 6), 2):
        assert_refused(caller, task.address_by_network["ingress"])


def test_forged_packets_reach_no_task(lab: Lab) -> None:
    for name in ("victim", "attacker"):
        lab.swarmctl(f"network create -d overlay {name}")
        lab.create_service(name, f"--mode global --network {name}")
    victim, friend, *_ = lab.wait_for_tasks("victim", 5)
    attackers = lab.wait_for_tasks("attacker", 5)
    source, address = (task.address_by_network["victim"] for task in (friend, victim))
    wait_until_balanced([Target(friend, address)], [victim])
    number = lab.client.nodes.get(victim.node.name).node.number
    forged, genuine = (build_datagram(source, address, text) for text in (b"forged", b"genuine"))

    with open_inbox(victim) as inbox:
        for attacker in attackers:
            send_raw(attacker, address, forged)
            send_vxlan(attacker, victim.node.address, VXLAN_PORT, number, forged)
        send_vxlan(lab.outside, victim.node.address, VXLAN_PORT, number, forged)

        # The same packets arrive from senders with the right, which shows that they are valid.
        send_raw(friend, address, genuine)
        assert inbox.recv(100) == b"genuine"
        if friend.node.machine is not victim.node.machine:
            send_vxlan(friend.node, victim.node.address, VXLAN_PORT, number, genuine)
            assert inbox.recv(100) == b"genuine"


def test_internal_network_reaches_nothing_outside(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.swarmctl("network create -d overlay --internal back")
    lab.create_service("web", "--network front")
    lab.create_service("db", "--replicas 2 --network back")
    (web,), tasks = lab.wait_for_tasks("web", 1), lab.wait_for_tasks("db", 2)

    assert web.ask(OUTSIDE_NAME) == ("outside", web.node.address)
    wait_until_balanced([Target(task, "db") for task in tasks], tasks)
    for task in tasks:
        assert_refused(task, lab.outside.address)
        assert_refused(task, lab.managers[0].address, 2377)
        with pytest.raises(LookupFailedError):
            task.resolve(OUTSIDE_NAME)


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


def assert_refused(caller: Caller, address: str, port: int = 80) -> None:
    # If a task of the previous test had this address, its node drops connections for 10 seconds.
    with pytest.raises(ConnectionRefusedError), caller.connect(address, port, timeout_s=WAIT_S):
        pass


@contextmanager
def open_inbox(task: Task) -> Generator[socket.socket]:
    """Yield a socket inside the task that receives the packets of `build_datagram`."""
    with task.entered():
        inbox = socket.socket(type=socket.SOCK_DGRAM)
    with inbox:
        inbox.settimeout(TIMEOUT_S)
        inbox.bind(("", INBOX_PORT))
        yield inbox


def build_datagram(source: str, destination: str, text: bytes) -> bytes:
    """Return an IPv4 packet (RFC 791) that holds a UDP datagram (RFC 768)."""
    udp = struct.pack("!4H", INBOX_PORT, INBOX_PORT, 8 + len(text), 0) + text
    start = struct.pack("!BxH4xBB", 0x45, 20 + len(udp), 64, socket.IPPROTO_UDP)
    addresses = socket.inet_aton(source) + socket.inet_aton(destination)
    checksum = -int.from_bytes(start + addresses) % 0xFFFF
    return start + checksum.to_bytes(2) + addresses + udp


def send_raw(caller: Caller, address: str, packet: bytes) -> None:
    with caller.entered(), socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW) as raw:
        raw.sendto(packet, (address, 0))


def send_vxlan(caller: Caller, address: str, port: int, node_number: int, packet: bytes) -> None:
    """Send an IPv4 packet to a node's router, wrapped in VXLAN (RFC 7348)."""
    macs = (node_mac(node_number) + "02:00:00:00:00:01").replace(":", "")
    header = struct.pack("!B3xI12sH", 0x08, node_number << 8, bytes.fromhex(macs), 0x0800)
    with caller.connect(address, port, udp=True) as sender:
        sender.send(header + packet)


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
