"""Tests for routers in the real kernel. Machines, tasks and clients are network namespaces."""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import json
import os
import re
import secrets
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import dns.message
import dns.query
import pytest

from swarm import api
from swarm.host.descriptors import pidfd_open
from swarm.model.cluster.scale import Scale
from swarm.model.limits import (
    CONNECTIONS_OF_STRANGERS,
    CONNECTIONS_PER_ADDRESS,
    ROUTER_PACKETS_PER_TASK,
    Rate,
)
from swarm.worker.core.network import facts
from swarm.worker.core.network.names import Asker
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.network.dns_process import DnsProcess
from swarm.worker.network.keepalives import Keepalives
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import NAMESPACES, Namespace, remove_namespace
from swarm.worker.network.router import Router, RouterError, remove_router
from swarm.worker.runtime.driver import Identity, TaskNetwork
from swarm.worker.runtime.processes import ProcessId, is_alive, send_signal
from tests.support.agent.routes import RouteFeed
from tests.support.needs import needs
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = needs("root", "ip", "nft", "iptables", "conntrack", "ethtool", "wg", "wireguard-go")

TIMEOUT_S = 30
TUNNEL_PORT = 2377
VIRTUAL_ADDRESS = "10.0.1.2"
NEW_NEIGHBOUR = 28  # This is the netlink message RTM_NEWNEIGH.
CLIENT = "192.0.2.100"
IP_FORWARD = "/proc/sys/net/ipv4/ip_forward"


class Place:
    """A network namespace in which a test runs commands and opens sockets."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self.name = f"test-{secrets.token_hex(6)}"
        self.namespace = Namespace.ensure(self.name)
        stack.callback(remove_namespace, self.name)
        stack.callback(self.namespace.close)

    def run(self, script: str) -> str:
        with self.namespace.entered():
            return subprocess.check_output(["sh", "-ec", script], text=True)

    def open_socket(
        self, kind: int, port: int = 0, family: int = socket.AF_INET, host: str = ""
    ) -> socket.socket:
        with self.namespace.entered():
            opened = self._stack.enter_context(socket.socket(family, kind))
        opened.settimeout(TIMEOUT_S)
        opened.bind((host, port))
        return opened

    def start_connecting(self, destination: tuple[str, int]) -> socket.socket:
        """Send a SYN, and return the socket without waiting for an answer."""
        client = self.open_socket(socket.SOCK_STREAM)
        client.setblocking(False)
        assert client.connect_ex(destination) == errno.EINPROGRESS
        client.settimeout(TIMEOUT_S)
        return client


class Task(Place):
    def listen(self) -> None:
        self.udp = self.open_socket(socket.SOCK_DGRAM, 80)
        self.tcp = self.open_socket(socket.SOCK_STREAM, 80)
        self.tcp.listen()

    def take_call(self, caller: Place, address: str, port: int = 80) -> str:
        """Send more than one MTU from `caller` and back. Return the address that the task sees."""
        outgoing = caller.open_socket(socket.SOCK_STREAM)
        outgoing.connect((address, port))
        incoming, (seen, _) = self.tcp.accept()
        with incoming:
            incoming.settimeout(TIMEOUT_S)
            for sender, receiver in ((outgoing, incoming), (incoming, outgoing)):
                sender.sendall(bytes(5000))
                with receiver.makefile("rb") as stream:
                    assert stream.read(5000) == bytes(5000)
        return seen

    def connect(self, caller: Place, address: str, port: int = 80) -> tuple[socket.socket, ...]:
        """Return the client's and the server's end of a new connection from `caller`."""
        outgoing = caller.open_socket(socket.SOCK_STREAM)
        outgoing.connect((address, port))
        incoming = self._stack.enter_context(self.tcp.accept()[0])
        incoming.settimeout(TIMEOUT_S)
        return outgoing, incoming


@dataclass
class Node:
    identity: Identity
    number: int
    machine: Place
    address: str

    def __post_init__(self) -> None:
        self.key = secrets.token_bytes(32)
        self.forget_plan()

    def forget_plan(self) -> None:
        self.plan = Plan(self.identity.node_id, Scale())
        self.feed = RouteFeed(self.plan.apply_changes, self.identity.node_id)

    @property
    def names(self) -> RouterNames:
        cluster_id = self.identity.cluster_id
        return RouterNames(cluster_id, facts.router_mark(cluster_id, self.identity.node_id))

    async def open(self) -> None:
        # The router's thread inherits the namespace of the thread that starts it.
        with self.machine.namespace.entered():
            self.router = await Router.open(self.identity, self.address, "0.0.0.0", self.key)
        await self.router.configure(self.number, TUNNEL_PORT)

    async def repair(self) -> None:
        await self.router.perform_steps(
            facts.steps(await self.router.read_facts(), self.plan.facts)
        )
        assert await self.router.read_facts() == set(self.plan.facts)

    async def remove(self) -> None:
        await self.router.close()
        with self.machine.namespace.entered():
            remove_router(self.identity)


class RouterSite:
    """Machines on one switch, with one network and one service that publishes port 8080."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._cluster_id = secrets.token_hex(6)
        self.nodes: list[Node] = []
        self.client = Place(stack)
        self.client.run(f"ip link add sw up type bridge; ip addr add {CLIENT}/24 dev sw")
        self.network = api.Network(id="front", subnet="10.0.1.0/24", gateway="10.0.1.1")
        self.networks = [self.network]
        self.backends: list[api.IngressBackend] = []
        self.service = api.IngressService(
            service_id="web",
            addresses=[api.NetworkAddress(network_id="front", address=f"{VIRTUAL_ADDRESS}/24")],
            ports=[
                api.PortConfig(protocol=protocol, published_port=8080, target_port=80)
                for protocol in (api.PROTOCOL_TCP, api.PROTOCOL_UDP)
            ],
        )

    async def add_node(
        self,
        *,
        beside: Node | None = None,
        mtu: int = 1500,
        ipv6: bool = False,
        is_router: bool = False,
    ) -> Node:
        number = len(self.nodes) + 1
        machine = beside.machine if beside else Place(self._stack)
        if not beside:
            self.client.run(
                f"ip link add m{number} up master sw type veth peer eth0 netns {machine.name}"
            )
            machine.run(f"ip link set eth0 up mtu {mtu}; ip link set lo up")
            machine.run(f"echo {int(is_router)} >{IP_FORWARD}")
        address = f"2001:db8::{number}" if ipv6 else f"192.0.2.{number}"
        machine.run(f"ip addr add {address}/24 dev eth0 {'nodad' if ipv6 else ''}")
        identity = Identity(self._cluster_id, f"node{number}")
        node = Node(identity, number, machine, address)
        await node.open()
        self._stack.push_async_callback(node.remove)
        self.nodes.append(node)
        return node

    async def add_task(
        self, node: Node, address: str, *, ready: bool = False, network: api.Network | None = None
    ) -> Task:
        task, network = Task(self._stack), network or self.network
        link = api.NetworkAddress(network_id=network.id, address=f"{address}/24", primary=True)
        node.plan.set_task(task.name, [link])
        backend = api.IngressBackend(task_id=task.name, service_id="web", addresses=[link])
        backend.node_id, backend.ready = node.identity.node_id, ready
        self.backends.append(backend)
        joined = TaskNetwork(network.id, network.id, link.address, network.gateway, 1370)
        device = facts.link_device(task.name, network.id)
        await node.router.create_link(device, joined, "eth0", str(NAMESPACES / task.name))
        task.run(
            f"ip addr add {link.address} dev eth0; ip link set eth0 up;"
            f"ip route add default via {network.gateway}"
        )
        task.listen()
        return task

    def add_private_host(self, node: Node, address: str = "172.31.0.2") -> Task:
        """Add a host on the node's second network, and route the client to it through the node."""
        host, subnet = Task(self._stack), ipaddress.ip_network(f"{address}/24", strict=False)
        node.machine.run(
            f"ip link add private up type veth peer eth0 netns {host.name};"
            f"ip addr add {subnet[254]}/24 dev private"
        )
        host.run(
            f"ip addr add {address}/24 dev eth0; ip link set eth0 up;"
            f"ip route add default via {subnet[254]}"
        )
        self.client.run(f"ip route append {subnet} via {node.address}")
        host.listen()
        return host

    def is_routed(self, node: Node, address: str = "172.31.0.2", device: str = "private") -> bool:
        """Return True if a datagram from the client to `address` leaves through a node's device."""
        node.machine.run(
            "nft 'table ip probe { chain out { type filter hook postrouting priority 0; "
            f"oifname {device} udp dport 8080 counter; }}; }}'"
        )
        sender = self.client.open_socket(socket.SOCK_DGRAM)
        marker = node.machine.open_socket(socket.SOCK_DGRAM)
        sender.sendto(b"x", (address, 8080))
        # The arrival of a later datagram shows that the machine has handled the first one.
        sender.sendto(b"y", (node.address, marker.getsockname()[1]))
        marker.recv(1)
        listing = node.machine.run("nft list table ip probe; nft delete table ip probe")
        return "packets 0" not in listing

    async def converge(self) -> None:
        routes = api.Routes(networks=self.networks, services=[self.service], backends=self.backends)
        for node in self.nodes:
            routes.nodes.add(
                node_id=node.identity.node_id, number=node.number, data_path=node.router.data_path
            )
        for node in self.nodes:
            node.feed.send(routes, complete=True)
            await node.repair()

    def open_keepalives(self, node: Node) -> Keepalives:
        keepalives = Keepalives(node.router.namespace_path)
        self._stack.push_async_callback(keepalives.close)
        return keepalives

    async def start_pair(self, first: Node, second: Node) -> tuple[Task, Task]:
        """Start a caller on the first node, and the service's only ready task on the second."""
        caller = await self.add_task(first, "10.0.1.11")
        server = await self.add_task(second, "10.0.1.12", ready=True)
        await self.converge()
        return caller, server


@pytest.fixture
async def site() -> AsyncIterator[RouterSite]:
    async with AsyncExitStack() as stack:
        yield RouterSite(stack)


@pytest.mark.parametrize("mtu", [1400, 1280])
async def test_traffic_crosses_machines_and_keeps_its_sender(site: RouterSite, mtu: int) -> None:
    first, second = await site.add_node(), await site.add_node(mtu=mtu)
    caller, server = await site.start_pair(first, second)
    assert server.take_call(caller, "10.0.1.12") == "10.0.1.11"
    assert server.take_call(caller, VIRTUAL_ADDRESS) == "10.0.1.11"
    assert server.take_call(server, VIRTUAL_ADDRESS) == "10.0.1.1"
    assert server.take_call(site.client, first.address, 8080) == CLIENT
    assert server.take_call(caller, first.address, 8080) == first.router.machine_address
    assert server.take_call(server, second.address, 8080) == second.router.machine_address
    with pytest.raises(ConnectionRefusedError):
        server.take_call(caller, "10.0.1.99")

    await first.router.close()
    assert server.take_call(caller, VIRTUAL_ADDRESS)
    await first.open()
    assert await first.router.read_facts() == set(first.plan.facts)

    first.forget_plan()
    await first.repair()


async def test_one_client_port_reaches_a_task_through_two_nodes(site: RouterSite) -> None:
    nodes = [await site.add_node() for _ in range(3)]
    _, server = await site.start_pair(nodes[0], nodes[2])
    client = site.client.open_socket(socket.SOCK_DGRAM)
    for node in nodes * 2:
        client.sendto(b"x", (node.address, 8080))
        data, sender = server.udp.recvfrom(1)
        server.udp.sendto(data, sender)
        assert sender[0] == CLIENT
        assert client.recvfrom(1) == (b"x", (node.address, 8080))

    list_flows = f"nsenter --net={nodes[2].router.namespace_path} conntrack -L -p udp -s {CLIENT}"
    assert len(site.client.run(list_flows).splitlines()) == 3
    await nodes[2].router.forget_udp(["10.0.1.12"])
    assert not site.client.run(list_flows)


async def test_large_datagram_reaches_a_published_port(site: RouterSite) -> None:
    _, server = await site.start_pair(await site.add_node(), await site.add_node())
    for node in site.nodes:
        client = site.client.open_socket(socket.SOCK_DGRAM)
        client.sendto(bytes(4000), (node.address, 8080))
        server.udp.sendto(*server.udp.recvfrom(5000))
        assert client.recv(5000) == bytes(4000)


async def test_upload_passes_a_node_with_a_smaller_mtu(site: RouterSite) -> None:
    first, second = await site.add_node(mtu=1400), await site.add_node()
    _, server = await site.start_pair(first, second)
    # With offloads, several segments travel as one packet, which a veth accepts at any size.
    site.client.run("ip link set sw gso_max_segs 1")
    assert server.take_call(site.client, first.address, 8080) == CLIENT


async def test_documented_firewall_rule_closes_a_published_port(site: RouterSite) -> None:
    node = await site.add_node()
    node.machine.run("iptables -P FORWARD DROP")
    _, server = await site.start_pair(node, node)
    assert server.take_call(site.client, node.address, 8080) == CLIENT
    page = ROOT / "docs/reference/settings.md"
    (rule,) = re.findall(r"`(iptables -I FORWARD .*?)`", page.read_text())
    node.machine.run(rule)
    await node.repair()
    client = site.client.open_socket(socket.SOCK_STREAM)
    client.settimeout(0.5)
    with pytest.raises(TimeoutError):
        client.connect((node.address, 8080))


async def test_task_cannot_capture_the_packets_of_a_tunnel(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    task, _ = await site.start_pair(first, second)
    tunnel = second.machine.open_socket(socket.SOCK_DGRAM, 40000)
    spy = task.open_socket(socket.SOCK_DGRAM, TUNNEL_PORT)
    spy.sendto(b"x", (second.address, 40000))
    # The arrival of a later datagram shows that the machine has handled the first one.
    task.udp.sendto(b"y", (second.address, 40000))
    tunnel.recv(1)
    tunnel.sendto(b"z", (first.address, TUNNEL_PORT))
    spy.settimeout(0.5)
    with pytest.raises(TimeoutError):
        spy.recv(1)


async def test_published_tunnel_port_leaves_the_tunnel_working(site: RouterSite) -> None:
    site.service.ports.add(protocol=api.PROTOCOL_UDP, published_port=TUNNEL_PORT, target_port=80)
    caller, server = await site.start_pair(await site.add_node(), await site.add_node())
    assert server.take_call(caller, VIRTUAL_ADDRESS) == "10.0.1.11"


async def test_network_is_replaced_by_an_overlapping_one(site: RouterSite) -> None:
    await site.add_node()
    for subnet in ("10.0.1.0/24", "10.0.0.0/16", "10.0.0.0/24", "10.0.1.0/24", "10.0.1.64/26"):
        site.network.subnet = subnet
        await site.converge()
        site.network.spec.internal = not site.network.spec.internal
        await site.converge()


async def test_lost_task_resets_clients_of_all_nodes(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    _, server = await site.start_pair(first, second)
    clients = [server.connect(site.client, node.address, 8080)[0] for node in site.nodes]
    await second.router.delete_link(facts.link_device(server.name, "front"))
    for client in clients:
        client.send(b"x")
        with pytest.raises(ConnectionResetError):
            client.recv(1)


async def expect_resets(*ends: socket.socket) -> None:
    for end in ends:
        with pytest.raises(ConnectionResetError):
            await asyncio.to_thread(end.recv, 1)


async def test_outage_resets_both_ends_of_idle_connections(site: RouterSite) -> None:
    healthy, lost = await site.add_node(), await site.add_node()
    caller, server = await site.start_pair(healthy, lost)
    # The visitor is behind a firewall that passes only the packets of known connections.
    site.client.run("iptables -A INPUT -p tcp -m conntrack --ctstate INVALID,NEW -j DROP")
    direct, direct_end = server.connect(caller, "10.0.1.12")
    balanced, balanced_end = server.connect(caller, VIRTUAL_ADDRESS)
    visitor, _ = server.connect(site.client, healthy.address, 8080)
    half_closed, _ = server.connect(caller, VIRTUAL_ADDRESS)
    half_closed.shutdown(socket.SHUT_WR)
    lost_client, database = caller.connect(server, "10.0.1.11")
    answered, finished = server.connect(caller, VIRTUAL_ADDRESS)
    finished.shutdown(socket.SHUT_WR)
    assert answered.recv(1) == b""

    site.client.run("ip link set m2 down")
    backend = site.backends.pop()
    await site.converge()
    site.open_keepalives(healthy).reset_peers(["10.0.1.12"])
    await expect_resets(direct, balanced, visitor, half_closed, database)
    assert answered.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0

    site.client.run("ip link set m2 up")
    site.backends.append(backend)
    await site.converge()
    kept, kept_end = server.connect(caller, VIRTUAL_ADDRESS)
    site.open_keepalives(lost).probe_peers(["10.0.1.12"])
    await expect_resets(direct_end, balanced_end, lost_client)
    for sender, receiver in ((kept, kept_end), (kept_end, kept)):
        sender.sendall(b"x")
        assert receiver.recv(1) == b"x"


async def test_waiting_client_leaves_a_port_without_tasks(site: RouterSite) -> None:
    healthy, lost = await site.add_node(), await site.add_node()
    await site.start_pair(healthy, lost)
    site.client.run("ip link set m2 down")
    client = site.client.start_connecting((healthy.address, 8080))
    site.backends.pop()
    await site.converge()
    await healthy.router.forget_unanswered_ports([8080])
    with pytest.raises(ConnectionRefusedError):
        client.recv(1)


@pytest.mark.parametrize("way", ["virtual address", "published port"])
@pytest.mark.parametrize("is_leaving", [True, False])
async def test_connection_to_ended_task_reaches_another(
    site: RouterSite, way: str, is_leaving: bool
) -> None:
    late, other = await site.add_node(), await site.add_node()
    caller, ended = await site.start_pair(late, other)
    spare = await site.add_task(other, "10.0.1.13")
    other.plan.remove_task(ended.name)
    other.plan.set_leaving(["10.0.1.12"] if is_leaving else [])
    await other.repair()
    place, destination = {
        "virtual address": (caller, (VIRTUAL_ADDRESS, 80)),
        "published port": (site.client, (late.address, 8080)),
    }[way]
    client = place.start_connecting(destination)

    # The late node removes the route but forgets no connection, as if its agent died in between.
    del site.backends[1]
    site.backends[-1].ready = True
    await site.converge()

    client.sendall(b"x")
    with spare.tcp.accept()[0] as incoming:
        assert incoming.recv(1) == b"x"


async def test_connection_to_last_task_waits_for_the_next(site: RouterSite) -> None:
    late, other = await site.add_node(), await site.add_node()
    spare, _ = await site.start_pair(late, other)
    other.plan.set_leaving(["10.0.1.12"])
    await other.repair()
    client = site.client.start_connecting((late.address, 8080))
    del site.backends[1]
    await site.converge()
    await late.router.forget_unanswered(["10.0.1.12"])
    site.client.run("iptables -A OUTPUT -p tcp --syn")
    read_counter = "iptables-save -c | grep SYN"
    until(lambda: "[0:0]" not in site.client.run(read_counter), TIMEOUT_S, "the SYN is repeated")

    site.backends[0].ready = True
    await site.converge()

    client.sendall(b"x")
    with spare.tcp.accept()[0] as incoming:
        assert incoming.recv(1) == b"x"


async def test_traffic_crosses_an_ipv6_underlay(site: RouterSite) -> None:
    first, second = await site.add_node(ipv6=True), await site.add_node(ipv6=True)
    caller, server = await site.start_pair(first, second)
    assert server.take_call(caller, VIRTUAL_ADDRESS) == "10.0.1.11"


async def test_routers_share_a_machine_and_leave_nothing(site: RouterSite) -> None:
    first = await site.add_node()
    second = await site.add_node(beside=first)
    first.machine.run("iptables -P FORWARD DROP")
    caller, server = await site.start_pair(first, second)
    assert server.take_call(caller, VIRTUAL_ADDRESS) == "10.0.1.11"
    assert server.take_call(site.client, first.address, 8080) == CLIENT
    assert not first.machine.run("ss -Hlun")

    await first.remove()
    assert (NAMESPACES / first.names.lan_namespace).exists()
    is_forwarding = "cat /proc/sys/net/ipv4/conf/eth0/forwarding"
    assert first.machine.run(is_forwarding) == "1\n"
    await second.remove()
    assert "swarm" not in first.machine.run("ip link; nft list tables; iptables -S")
    assert len(first.machine.run("ip rule").splitlines()) == 3
    assert first.machine.run(is_forwarding) == "0\n"
    assert not (NAMESPACES / first.names.lan_namespace).exists()
    assert not (NAMESPACES / first.names.namespace).exists()


async def test_damage_is_reported_and_repaired(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    caller, server = await site.start_pair(first, second)
    disturbed = asyncio.Event()
    first.router.watch(disturbed.set)
    first.machine.run("nft add table ip unrelated")
    await first.repair()
    assert not disturbed.is_set()

    inside = f"nsenter --net={first.router.namespace_path}"
    for damage in (
        "nft flush ruleset",
        "iptables -A FORWARD -j DROP",
        "ip link delete swarm0",
        f"{inside} nft flush ruleset",
        f"{inside} nft flush table ip swarm",
        f"{inside} ip route flush proto 77",
        f"{inside} ip neigh flush dev vxe nud permanent",
        f"{inside} ip link set vxe down",
        f"{inside} ip link delete vxe; ip netns delete {first.names.namespace}",
    ):
        disturbed.clear()
        first.machine.run(damage)
        await asyncio.wait_for(disturbed.wait(), TIMEOUT_S)
        await first.repair()
        assert server.take_call(site.client, first.address, 8080) == CLIENT, damage
        assert server.take_call(caller, VIRTUAL_ADDRESS), damage
    first.machine.run(f"{inside} ip link show vxe")


async def test_neighbour_reaches_only_published_ports(site: RouterSite) -> None:
    node = await site.add_node()
    private = site.add_private_host(node)
    caller, server = await site.start_pair(node, node)
    assert private.take_call(caller, "172.31.0.2") == "172.31.0.254"
    assert server.take_call(site.client, node.address, 8080) == CLIENT
    assert server.take_call(private, "172.31.0.254", 8080) == "172.31.0.2"
    assert not site.is_routed(node)
    site.client.run(f"ip route add 198.18.0.0/15 via {node.address}")
    assert not site.is_routed(node, "198.18.128.1", "swarm0")

    # Each part of the guard holds without the other one, and a new agent restores both.
    for damage in (
        "nft flush ruleset",
        "ip rule delete iif eth0",
        "ip rule add lookup main priority 5",
    ):
        await node.router.close()
        node.machine.run(damage)
        assert not site.is_routed(node), damage
        await node.open()
        assert "iif eth0 blackhole" in node.machine.run("ip rule")


async def test_task_cannot_use_up_its_nodes_connections(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    second.plan.add_grpc_ports([2378])
    task, _ = await site.start_pair(first, second)
    listening = second.machine.open_socket(socket.SOCK_STREAM, 2378)
    listening.listen(1024)
    rate, started = CONNECTIONS_PER_ADDRESS, time.monotonic()
    for _ in range(500):
        task.start_connecting((second.address, 2378))
    own = first.machine.start_connecting((second.address, 2378))
    flooded = 0
    while (accepted := listening.accept())[1] != own.getsockname():
        accepted[0].close()
        flooded += 1
    accepted[0].close()
    assert rate.burst <= flooded <= rate.burst + rate.per_s * (time.monotonic() - started) + 1


@pytest.mark.parametrize(
    ("ipv6", "sources", "rate"),
    [
        (False, "198.51.{}.{}", CONNECTIONS_OF_STRANGERS),
        (True, "2001:db8:1:{}{:02x}::1", CONNECTIONS_OF_STRANGERS),
        (True, "2001:db8:1::{}:{}", CONNECTIONS_PER_ADDRESS),
    ],
)
async def test_many_addresses_share_one_limit_and_nodes_pass(
    site: RouterSite, ipv6: bool, sources: str, rate: Rate
) -> None:
    first, second = await site.add_node(ipv6=ipv6), await site.add_node(ipv6=ipv6)
    second.plan.add_grpc_ports([2378])
    await site.converge()
    family = socket.AF_INET6 if ipv6 else socket.AF_INET
    subnet, gateway = ("2001:db8:1::/48", "2001:db8::99") if ipv6 else ("198.51.0.0/16", CLIENT)
    site.client.run(
        f"ip link set lo up; ip route add local {subnet} dev lo;"
        "ip addr add 2001:db8::99/64 dev sw nodad; sysctl -qw net.ipv6.ip_nonlocal_bind=1"
    )
    second.machine.run(f"ip route add {subnet} via {gateway}")
    listening = second.machine.open_socket(socket.SOCK_STREAM, 2378, family)
    listening.listen(1024)

    def connect_from(place: Place, source: str = "") -> socket.socket:
        client = place.open_socket(socket.SOCK_STREAM, 0, family, source)
        client.connect((second.address, 2378))
        return client

    # This fills the tables of neighbours, so that no packet waits for them.
    connect_from(first.machine)
    user = connect_from(site.client)
    listening.accept()[0].close()
    users_end, _ = listening.accept()
    started = time.monotonic()
    for number in range(500):
        source = sources.format(*divmod(number + 1, 256))
        stranger = site.client.open_socket(socket.SOCK_STREAM, 0, family, source)
        stranger.setblocking(False)
        stranger.connect_ex((second.address, 2378))
    members = [connect_from(place) for place in (first.machine, second.machine) * 20]
    flooded = count_waiting(listening) - len(members)
    assert rate.burst - 1 <= flooded <= rate.burst + rate.per_s * (time.monotonic() - started) + 1
    with users_end:
        for _ in range(1000):
            user.send(b"x")
            users_end.recv(1)
    assert not any(map(count_retransmissions, (user, *members)))


async def test_stranger_cannot_save_up_handshakes(site: RouterSite) -> None:
    node, rate = await site.add_node(), CONNECTIONS_OF_STRANGERS
    node.plan.add_grpc_ports([2378])
    await site.converge()
    listening = node.machine.open_socket(socket.SOCK_STREAM, 2378)
    listening.listen(1024)
    # The test lifts the limits on SYNs, which a patient stranger never reaches.
    node.machine.run(
        f"nft insert rule inet swarm_{node.names.mark} limit_callers tcp flags syn accept"
    )
    site.client.run("iptables -A OUTPUT -p tcp ! --syn -j DROP")
    strangers = [site.client.open_socket(socket.SOCK_STREAM) for _ in range(500)]
    for stranger in strangers:
        stranger.connect((node.address, 2378))
    started = time.monotonic()
    site.client.run("iptables -F OUTPUT")
    for stranger in strangers:
        stranger.send(b"x")
    accepted = count_waiting(listening)
    assert rate.burst <= accepted <= rate.burst + rate.per_s * (time.monotonic() - started) + 1


def count_waiting(listening: socket.socket) -> int:
    """Accept and close the connections that wait, and return their number."""
    count = 0
    listening.setblocking(False)
    with suppress(BlockingIOError):
        while True:
            listening.accept()[0].close()
            count += 1
    return count


def count_retransmissions(connection: socket.socket) -> int:
    """Return `tcpi_total_retrans` of Linux's `struct tcp_info`."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)
    return int.from_bytes(info[100:], sys.byteorder)


async def test_peer_with_another_source_address_needs_no_repair(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    first.machine.run(
        "ip addr add 192.0.2.77/24 dev eth0; nft 'table ip nat { chain out { "
        "type nat hook postrouting priority 50; oifname eth0 snat to 192.0.2.77; }; }'"
    )
    caller, server = await site.start_pair(first, second)
    assert server.take_call(caller, VIRTUAL_ADDRESS) == "10.0.1.11"
    assert await second.router.read_facts() == set(second.plan.facts)


async def test_router_of_0_4_0_loses_its_open_port_and_rules(site: RouterSite) -> None:
    node = await site.add_node()
    await node.router.close()
    table, router = f"inet swarm_{node.names.mark}", node.names.namespace
    node.machine.run(
        f"ip link add vx0 netns {router} type vxlan id 1 dstport 2378;"
        f"ip -n {router} link set vx0 up; nft flush set {table} checksum;"
        f"nft 'add chain {table} retired {{ type filter hook input priority 0; }}'"
    )
    assert "2378" in node.machine.run("ss -Hlun")
    await node.open()
    until(lambda: not node.machine.run("ss -Hlun"))
    assert "retired" not in node.machine.run("nft list ruleset")


async def test_machine_that_was_a_router_stays_one(site: RouterSite) -> None:
    node = await site.add_node(is_router=True)
    site.add_private_host(node)
    await site.converge()
    assert site.is_routed(node)
    await node.remove()
    assert site.is_routed(node)


async def test_later_program_can_make_the_machine_a_router(site: RouterSite) -> None:
    node = await site.add_node()
    site.add_private_host(node)
    await site.converge()
    for is_router in (True, False, True):
        node.machine.run(f"echo {int(is_router)} >{IP_FORWARD}")
        await node.router.check_machine()
        assert site.is_routed(node) == is_router
    await node.remove()
    assert site.is_routed(node)


async def test_bridge_of_the_machine_keeps_passing_packets(site: RouterSite) -> None:
    node = await site.add_node()
    guest = site.add_private_host(node, "192.0.2.50")
    node.machine.run(
        "ip link add br0 up type bridge nf_call_iptables 1; ip addr add 192.0.2.9/24 dev br0;"
        "ip link set eth0 master br0; ip link set private master br0"
    )
    await node.repair()
    assert guest.take_call(site.client, "192.0.2.50") == CLIENT


async def test_local_clients_are_served_without_an_agent(site: RouterSite) -> None:
    _, server = await site.start_pair(await site.add_node(), await site.add_node())
    for node in site.nodes:
        await node.router.close()
        assert server.take_call(node.machine, node.address, 8080) == node.address
        client = node.machine.open_socket(socket.SOCK_DGRAM)
        client.sendto(b"x", (node.address, 8080))
        server.udp.sendto(*server.udp.recvfrom(1))
        assert client.recvfrom(1) == (b"x", (node.address, 8080))
        own = node.machine.open_socket(socket.SOCK_DGRAM, 8080)
        client.sendto(b"y", ("127.0.0.1", 8080))
        assert own.recv(1) == b"y"


async def test_listener_of_the_machine_wins_without_an_agent(site: RouterSite) -> None:
    node = await site.add_node()
    _, server = await site.start_pair(node, node)
    await node.router.close()
    with node.machine.namespace.entered():
        own = socket.create_server(("", 8080), family=socket.AF_INET6, dualstack_ipv6=True)
    with own, node.machine.open_socket(socket.SOCK_DGRAM, 8080) as own_udp:
        own.settimeout(TIMEOUT_S)
        site.client.start_connecting((node.address, 8080))
        own.accept()[0].close()
        site.client.open_socket(socket.SOCK_DGRAM).sendto(b"x", (node.address, 8080))
        assert own_udp.recv(1) == b"x"
    assert server.take_call(site.client, node.address, 8080) == CLIENT


@pytest.mark.parametrize("address", ["10.0.2.1", "10.0.2.2", "10.0.2.12", "10.0.2.50"])
async def test_other_network_hides_no_outside_host(site: RouterSite, address: str) -> None:
    """The addresses are the other network's gateway, its service's, its task's and a free one."""
    node = await site.add_node()
    database = site.add_private_host(node, address)
    caller = await site.add_task(node, "10.0.1.11")
    site.networks.append(api.Network(id="back", subnet="10.0.2.0/24", gateway="10.0.2.1"))
    site.service.addresses.add(network_id="back", address="10.0.2.2/24")
    await site.add_task(node, "10.0.2.12", ready=True, network=site.networks[1])
    await site.converge()
    assert database.take_call(caller, address) == "10.0.2.254"


async def test_machine_settings_are_repaired_and_named(site: RouterSite) -> None:
    node = await site.add_node(is_router=True)
    _, server = await site.start_pair(node, node)
    disturbed = asyncio.Event()
    node.router.watch(disturbed.set)
    assert not await node.router.check_machine()

    table, name = f"inet swarm_{node.names.mark}", node.names.namespace
    for damage, repair in {
        f"echo 0 >{IP_FORWARD}": "forwarding on eth0",
        "echo 0 >/proc/sys/net/ipv4/conf/swarm0/forwarding": "forwarding on swarm0",
        "echo 0 >/proc/sys/net/ipv6/conf/swarm0/disable_ipv6": "swarm0.disable_ipv6",
        "ip rule delete priority 32763": "the routing rule for the router",
        "ip rule delete iif eth0": "the routing rule for eth0",
        "ip link set eth0 down; ip link set eth0 name wan up": "the routing rule for wan",
        "ip link set swarm0 down": "the device swarm0",
        "ip link set swarm0 mtu 600": "the device swarm0",
        "ip addr flush dev swarm0": "the device swarm0",
        "ip route flush dev swarm0": "the device swarm0",
        "nft delete table ip swarm_forwarding": "swarm_forwarding",
        f"nft flush chain {table} in": table,
        f"nft 'add table {table} {{ flags dormant; }}'": table,
        "iptables -P FORWARD DROP": "FORWARD",
        "iptables -I FORWARD -j DROP": "FORWARD",
        f"nsenter --net={NAMESPACES / name} sh -c 'echo 0 >{IP_FORWARD}'": "ip_forward",
        f"ip netns delete {name}": name,
    }.items():
        disturbed.clear()
        node.machine.run(damage)
        if not await node.router.check_machine():
            await asyncio.wait_for(disturbed.wait(), TIMEOUT_S)
        await node.repair()
        assert repair in ", ".join(await node.router.take_repairs()), damage
        assert server.take_call(site.client, node.address, 8080) == CLIENT, damage
        assert not await node.router.check_machine(), damage


async def test_routes_of_all_tables_are_listed_except_ours(site: RouterSite) -> None:
    node = await site.add_node()
    node.machine.run(
        f"ip route add default via {CLIENT}; ip route add 0.0.0.0/1 via {CLIENT};"
        f"ip route add 10.8.0.0/16 via {CLIENT} table 52; ip route add 10.9.0.7 via {CLIENT}"
    )
    await node.router.check_machine()
    assert sorted(node.router.machine_routes) == ["10.8.0.0/16", "10.9.0.7/32", "192.0.2.0/24"]


async def test_empty_namespace_file_of_a_crash_is_replaced(site: RouterSite) -> None:
    node = await site.add_node()
    await node.remove()
    (NAMESPACES / node.names.namespace).touch()
    await node.open()
    await node.repair()


async def test_taken_udp_port_fails_only_the_tunnel(site: RouterSite) -> None:
    first, _ = await site.add_node(), await site.add_node()
    other_program = first.machine.open_socket(socket.SOCK_DGRAM, TUNNEL_PORT)
    with pytest.raises(RouterError, match="already in use"):
        await site.start_pair(first, first)
    assert facts.Chain("of_1") in await first.router.read_facts()
    site.client.open_socket(socket.SOCK_DGRAM).sendto(b"x", (first.address, TUNNEL_PORT))
    assert other_program.recv(1) == b"x"
    other_program.close()
    await site.converge()


async def test_forgotten_udp_flow_reaches_the_new_task(site: RouterSite) -> None:
    node = await site.add_node()
    proxy = node.machine.open_socket(socket.SOCK_DGRAM, 8080)
    proxy.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
    sender = site.client.open_socket(socket.SOCK_DGRAM)

    def expect_datagram_at(receiver: socket.socket) -> None:
        sender.sendto(b"x", (node.address, 8080))
        assert receiver.recv(1) == b"x"

    async def swap_ready_task() -> None:
        for backend in site.backends:
            backend.ready = not backend.ready
        await site.converge()

    expect_datagram_at(proxy)
    spare, server = await site.start_pair(node, node)
    expect_datagram_at(proxy)
    await node.router.forget_udp_ports([8080])
    expect_datagram_at(server.udp)

    await swap_ready_task()
    await node.router.forget_unanswered(["10.0.1.12"])
    expect_datagram_at(spare.udp)
    spare.udp.sendto(b"y", (CLIENT, sender.getsockname()[1]))
    assert sender.recv(1) == b"y"

    await swap_ready_task()
    await node.router.forget_unanswered(["10.0.1.11"])
    await node.router.forget_udp(["10.0.1.98", "10.0.1.99"])
    expect_datagram_at(spare.udp)
    await node.router.forget_udp(["10.0.1.11"])
    expect_datagram_at(server.udp)


async def test_late_answer_of_the_proxy_pins_no_client(site: RouterSite) -> None:
    node = await site.add_node()
    proxy = node.machine.open_socket(socket.SOCK_DGRAM, 8080)
    proxy.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
    client = site.client.open_socket(socket.SOCK_DGRAM)
    proxy.sendto(b"x", (CLIENT, client.getsockname()[1]))
    _, server = await site.start_pair(node, node)
    await node.router.forget_udp_ports([8080])
    client.sendto(b"y", (node.address, 8080))
    assert server.udp.recvfrom(1)[1][0] == CLIENT


async def test_peer_of_an_ended_task_reaches_the_next_task(site: RouterSite) -> None:
    """SIP and WireGuard send from their published port, so the peer's datagrams are answers."""
    node = await site.add_node()
    old, new = await site.start_pair(node, node)
    peer = site.client.open_socket(socket.SOCK_DGRAM)
    old.open_socket(socket.SOCK_DGRAM, 8080).sendto(b"x", (CLIENT, peer.getsockname()[1]))
    assert peer.recvfrom(1) == (b"x", (node.address, 8080))
    await node.router.forget_udp_senders(["10.0.1.11"])
    peer.sendto(b"y", (node.address, 8080))
    assert new.udp.recv(1) == b"y"


@pytest.mark.parametrize("way", ["virtual address", "direct", "published port", "outwards"])
async def test_half_closed_connection_is_tracked_for_days(site: RouterSite, way: str) -> None:
    first, second = await site.add_node(), await site.add_node()
    caller, server = await site.start_pair(first, second)
    outside = site.client.open_socket(socket.SOCK_STREAM, 80)
    outside.listen()
    place, destination, listener = {
        "virtual address": (caller, (VIRTUAL_ADDRESS, 80), server.tcp),
        "direct": (caller, ("10.0.1.12", 80), server.tcp),
        "published port": (site.client, (first.address, 8080), server.tcp),
        "outwards": (caller, (CLIENT, 80), outside),
    }[way]
    client = place.open_socket(socket.SOCK_STREAM)
    client.connect(destination)
    client.shutdown(socket.SHUT_WR)
    with listener.accept()[0] as accepted:
        assert not accepted.recv(1)
        accepted.sendall(b"x")
        assert client.recv(1) == b"x"
        show = "conntrack -L -p tcp --state CLOSE_WAIT"
        listings = [
            node.machine.run(f"{show}; nsenter --net={node.router.namespace_path} {show}")
            for node in site.nodes
        ]
    timeouts = [int(line.split()[2]) for line in "".join(listings).splitlines()]
    assert len(timeouts) == (3 if way == "published port" else 2)
    assert min(timeouts) > 24 * 3600


async def test_port_range_survives_changes_of_its_ends(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    _, server = await site.start_pair(first, second)
    for numbers in (range(50, 150), range(60, 200), range(79, 81), range(1, 81)):
        del site.service.ports[:]
        site.service.ports.extend(
            api.PortConfig(protocol=protocol, published_port=number, target_port=number)
            for protocol in (api.PROTOCOL_TCP, api.PROTOCOL_UDP)
            for number in numbers
        )
        await site.converge()
        assert server.take_call(site.client, first.address) == CLIENT
        site.client.open_socket(socket.SOCK_DGRAM).sendto(b"x", (first.address, 80))
        assert server.udp.recv(1) == b"x"


async def test_internal_network_ignores_a_route_via_a_task(site: RouterSite) -> None:
    node = await site.add_node()
    site.network.spec.internal = True
    caller, _ = await site.start_pair(node, node)
    caller.run("ip route replace default via 10.0.1.12")
    site.client.open_socket(socket.SOCK_STREAM, 80).listen()
    with pytest.raises(ConnectionRefusedError):
        caller.open_socket(socket.SOCK_STREAM).connect((CLIENT, 80))


async def test_leaving_task_counts_only_its_clients_packets(site: RouterSite) -> None:
    node = await site.add_node()
    caller, server = await site.start_pair(node, node)

    def exchange_datagrams(client: socket.socket, task: Task, address: str) -> None:
        client.sendto(b"x", (address, 80))
        task.udp.sendto(*task.udp.recvfrom(1))
        client.recv(1)

    client = caller.open_socket(socket.SOCK_DGRAM)
    exchange_datagrams(client, server, VIRTUAL_ADDRESS)
    node.plan.set_leaving(["10.0.1.12"])
    await node.repair()
    exchange_datagrams(server.open_socket(socket.SOCK_DGRAM), caller, "10.0.1.11")
    assert await node.router.count_packets("10.0.1.12") == 0
    exchange_datagrams(client, server, VIRTUAL_ADDRESS)
    assert await node.router.count_packets("10.0.1.12") == 2


async def test_network_survives_loss_of_wireguard(site: RouterSite) -> None:
    first, second = await site.add_node(), await site.add_node()
    caller, server = await site.start_pair(first, second)
    assert server.take_call(caller, VIRTUAL_ADDRESS) == "10.0.1.11"

    disturbed = asyncio.Event()
    second.router.watch(disturbed.set)
    destroy_wireguard(second)
    await asyncio.wait_for(disturbed.wait(), TIMEOUT_S)
    await second.repair()
    # A sender with an outdated session waits 15 s before it starts a new one by itself.
    server.udp.settimeout(0.2)
    assert any(deliver_datagram(caller, server) for _ in range(60))


def destroy_wireguard(node: Node) -> None:
    """Kill wireguard-go, or delete the device if it is the kernel's."""
    control = Path(f"/run/wireguard/{node.names.wireguard_go}.sock")
    if not control.exists():
        node.machine.run(f"ip -n {node.names.namespace} link delete wg")
        return
    (pid,) = subprocess.check_output(["pgrep", "-f", f"^wireguard-go {control.stem}$"]).split()
    # A dying wireguard-go may lose its device before it frees the sockets that the next one needs.
    descriptor, exited = pidfd_open(int(pid)), select.poll()
    exited.register(descriptor, select.POLLIN)
    os.kill(int(pid), signal.SIGKILL)
    assert exited.poll(TIMEOUT_S * 1000)
    os.close(descriptor)


def deliver_datagram(caller: Task, server: Task) -> bool:
    caller.udp.sendto(b"x", (VIRTUAL_ADDRESS, 80))
    try:
        return server.udp.recv(1) == b"x"
    except TimeoutError:
        return False


def feed_names(node: Node, marker: Path, service_name: str) -> DnsProcess:
    """Act as a new agent whose task 10.0.1.11 can look up one service."""
    names = DnsProcess(node.router.create_socket, node.router.names, marker)
    network = api.Network(id="front", spec={"internal": True})
    names.apply_changes(RouteChanges(networks={"front": network}))
    address = api.NetworkAddress(network_id="front", address="10.0.1.11/24")
    names.set_asker(Asker("caller", [address]))
    rename_service(names, service_name)
    return names


def rename_service(names: DnsProcess, name: str) -> None:
    service = api.IngressService(service_id="web", service_name=name)
    service.networks.add(network_id="front")
    service.addresses.add(network_id="front", address=f"{VIRTUAL_ADDRESS}/24")
    names.apply_changes(RouteChanges(services={"web": service}))


def resolves(task: Task, name: str, kind: int = socket.SOCK_DGRAM) -> bool:
    """Send one query, and fail if it gets no answer."""
    ask = dns.query.udp if kind == socket.SOCK_DGRAM else dns.query.tcp
    with task.namespace.entered():
        return bool(ask(dns.message.make_query(name, "A"), facts.DNS_ADDRESS, TIMEOUT_S).answer)


def find_dns_server(node: Node) -> ProcessId:
    return ProcessId(*json.loads(node.router.names.dns_pid_file.read_text()))


async def test_dns_server_gets_time_to_start(
    site: RouterSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.worker.network.dns_process.FLUSH_TIMEOUT_S", 0)
    node, marker = await site.add_node(), tmp_path / "agent.db"
    task = await site.add_task(node, "10.0.1.11")
    await site.converge()
    marker.touch()
    names = feed_names(node, marker, "web")
    # This row doesn't fit into the socket's buffer.
    large = api.Network(id="large", spec={"annotations": {"labels": {"text": "x" * (1 << 20)}}})
    names.apply_changes(RouteChanges(networks={"large": large}))
    await asyncio.to_thread(until, node.router.names.dns_pid_file.exists)
    await names.close()
    assert resolves(task, "web")


async def test_names_resolve_while_agents_come_and_go(site: RouterSite, tmp_path: Path) -> None:
    node, marker = await site.add_node(), tmp_path / "agent.db"
    task = await site.add_task(node, "10.0.1.11")
    await site.converge()
    marker.touch()
    names = feed_names(node, marker, "web")
    for name in ("web", "www", "site"):
        rename_service(names, name)
        await names.flush()
        assert resolves(task, name)
    first = find_dns_server(node)
    status = await asyncio.to_thread(Path(f"/proc/{first.pid}/status").read_text)
    assert re.search(r"Uid:\s+65534.*CapPrm:\s+0+\n.*NoNewPrivs:\s+1", status, re.DOTALL)

    await names.close()
    assert resolves(task, "site")
    assert resolves(task, "site", socket.SOCK_STREAM)

    send_signal(first, signal.SIGSTOP)
    names = feed_names(node, marker, "shop")
    await names.flush()
    assert resolves(task, "shop")
    until(lambda: not is_alive(first))
    assert resolves(task, "shop", socket.SOCK_STREAM)

    second = find_dns_server(node)
    send_signal(second, signal.SIGKILL)
    await asyncio.to_thread(until, lambda: _has_new_dns_server(node, second))
    assert resolves(task, "shop")

    await names.close()
    marker.unlink()
    until(lambda: not is_alive(find_dns_server(node)))


def _has_new_dns_server(node: Node, old: ProcessId) -> bool:
    with suppress(ValueError):  # The file is being written.
        return find_dns_server(node) != old
    return False


async def test_dns_server_ends_with_its_router(site: RouterSite) -> None:
    node = await site.add_node()
    names = feed_names(node, Path(__file__), "web")
    await names.flush()
    await names.close()
    server = find_dns_server(node)
    await node.remove()
    until(lambda: not is_alive(server))


async def test_flood_of_one_task_leaves_room_for_other_queries(site: RouterSite) -> None:
    node = await site.add_node()
    flooder, other = await site.start_pair(node, node)
    address, rate = (facts.DNS_ADDRESS, 53), ROUTER_PACKETS_PER_TASK
    with node.router.create_socket(socket.SOCK_DGRAM) as server:
        server.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)  # This option is SO_RCVBUFFORCE.
        server.bind(address)
        flooder.udp.sendto(bytes(1300), address)
        began = time.monotonic()
        for _ in range(10 * rate.burst):
            flooder.udp.sendto(b"flood", address)
        other.udp.sendto(b"query", address)
        server.settimeout(TIMEOUT_S)
        received = list(iter(lambda: server.recv(2000), b"query"))
    assert set(received) == {b"flood"}
    assert rate.burst <= len(received) <= rate.burst + rate.per_s * (time.monotonic() - began) + 50
    assert await node.router.read_facts() == set(node.plan.facts)


async def test_many_flows_of_one_task_are_forgotten(site: RouterSite) -> None:
    node = await site.add_node()
    flooder, victim = await site.start_pair(node, node)
    for port in range(1000, 11_000):
        flooder.udp.sendto(b"", ("10.0.1.12", port))
    victim.udp.sendto(b"", ("10.0.1.11", 80))
    flooder.udp.recv(1)
    await node.router.forget_unanswered(["10.0.1.12"])
    command = ["ip", "netns", "exec", node.names.namespace, "conntrack", "-L", "-p", "udp"]
    listed = await asyncio.to_thread(subprocess.check_output, command, text=True)
    (unanswered,) = (line for line in listed.splitlines() if "UNREPLIED" in line)
    assert "dst=10.0.1.11 sport=80 dport=80 [UNREPLIED]" in unanswered


async def test_task_cannot_wake_the_agent_with_arp(site: RouterSite) -> None:
    node = await site.add_node()
    caller, server = await site.start_pair(node, node)
    assert server.take_call(caller, "10.0.1.12")
    with suppress(BlockingIOError):
        while notification := node.router._kernel.watches[-1].socket.recv(4096):
            assert int.from_bytes(notification[4:6], sys.byteorder) != NEW_NEIGHBOUR


async def test_lease_silences_a_task_and_no_repair_extends_it(site: RouterSite) -> None:
    node = await site.add_node()
    leased, peer = await site.start_pair(node, node)
    link = (facts.link_device(leased.name, site.network.id), "10.0.1.11")
    node.plan.set_task(leased.name, site.backends[0].addresses, is_leased=True)
    await node.repair()

    def is_heard() -> bool:
        # The client's datagram marks the end of what has arrived.
        leased.udp.sendto(b"leased", ("10.0.1.12", 80))
        site.client.open_socket(socket.SOCK_DGRAM).sendto(b"end", (node.address, 8080))
        return b"leased" in list(iter(lambda: peer.udp.recv(10), b"end"))

    async def break_and_repair(command: str) -> None:
        node.machine.run(f"ip netns exec {node.names.namespace} nft {command}")
        await node.repair()

    assert not is_heard()
    await node.router.renew_links({link: time.monotonic() + 3600})
    assert is_heard()
    await break_and_repair("flush chain ip swarm check_sender")
    assert is_heard()
    await break_and_repair("flush ruleset")
    assert not is_heard()

    await node.router.renew_links({link: time.monotonic() + 3600})
    await node.router.renew_links({link: (end := time.monotonic() + 0.5)})
    await break_and_repair("flush chain ip swarm check_sender")
    await asyncio.sleep(end + 0.3 - time.monotonic())
    assert not is_heard()
    await node.repair()
    assert not is_heard()
