"""A model of the kernel state of a node's router, and the diff between two such states.

A `Fact` is one kernel entry, such as a route or an nftables element. The desired state and the
actual state are both sets of entries, so the same diff handles updates and repairs.
"""

from __future__ import annotations

import hashlib
from collections.abc import Hashable, Iterator, Set
from dataclasses import dataclass

from swarm import api
from swarm.model.networks.networks import LOCAL_SUBNET, SPARE_LOCAL_SUBNET

UPLINK = "up"  # This device connects the router's namespace to the host.
UPLINK_PREFIX = "swarm"  # The host's end of that device has this prefix and a number.
VOID = "void"  # Packets for unassigned addresses are routed to this device and rejected.
VXLAN = "vxe"  # This device carries traffic to other hosts, inside WireGuard.
LAN = "vxl"  # This device carries traffic to other nodes on the same host.
WIREGUARD = "wg"
LINK_PREFIX = "t-"  # The router's end of each task's veth pair is named with this prefix.

# Routers reach each other at these addresses. The add-on https trusts the lower half.
_INNER_PREFIX = "198.19"
INNER_SUBNET = f"{_INNER_PREFIX}.0.0/16"
DNS_ADDRESS = "198.18.0.1"  # Every router's DNS server has the same address.
# The router sends a query here if its task has routed it through another task.
DETOURED_DNS_PORT = 54
# Docker's DNS server has this address, and many configurations of nginx and HAProxy contain it.
DOCKER_DNS_ADDRESS = "127.0.0.11"
MAIN_TABLE = 254  # The ID of the main routing table in Linux.
NODE_MARK_MASK = 0xFFFF0000  # These bits of a packet's firewall mark store a node number.
# A packet that leaves its sender's network gets this mark. Its table leads only to the host.
OUTSIDE_MARK = 0x80000000
OUTSIDE_TABLE = 999

# Tasks that aren't attached to any network use this node-local default network.
LOCAL_NETWORK = api.Network(id="local", subnet=LOCAL_SUBNET, gateway="10.213.0.1")
# The same network has this subnet instead if the machine has a route to the usual one.
SPARE_LOCAL_NETWORK = api.Network(id="local", subnet=SPARE_LOCAL_SUBNET, gateway="198.18.64.1")

VXLAN_HEADER_BYTES = 50
# WireGuard needs this much over IPv6. Over IPv4, the 20 spare bytes leave room for its padding.
WIREGUARD_HEADER_BYTES = 80

# Limit the size of nftables transactions, because large ones stall traffic (kubernetes#139546).
ELEMENTS_PER_STEP = 1000


@dataclass(frozen=True, slots=True)
class Port:
    """The router's end of a task's veth pair.

    The container runtime creates the pair. Adding a `Port` only brings the device up, while
    removing a `Port` deletes the device.
    """

    device: str


@dataclass(frozen=True, slots=True)
class Chain:
    """An nftables chain whose rules are generated from its name by `rules.chain_rules`."""

    name: str


@dataclass(frozen=True, slots=True)
class Peer:
    """A WireGuard peer, with its public key, its host and port, and its address in the tunnel."""

    key: bytes
    endpoint: tuple[str, int]
    address: str


@dataclass(frozen=True, slots=True)
class Neighbour:
    """A permanent ARP entry for another node's router."""

    address: str
    mac: str
    device: str


@dataclass(frozen=True, slots=True)
class Forward:
    """A VXLAN forwarding entry, which sends frames for `mac` to the IP address `underlay`."""

    mac: str
    underlay: str
    vni: int
    device: str


@dataclass(frozen=True, slots=True)
class Rule:
    """A policy routing rule that selects a routing table by a packet's firewall mark."""

    mark: int
    table: int


@dataclass(frozen=True, slots=True)
class Route:
    """A route to a prefix such as "10.0.1.31/32" or "0.0.0.0/0".

    `via` is the gateway, or empty for a direct route. If `mtu` is 0, the device's MTU applies.
    """

    destination: str
    via: str
    device: str
    table: int = MAIN_TABLE
    mtu: int = 0


Fields = tuple[str | int, ...]


@dataclass(frozen=True, slots=True)
class Element:
    """An element of an nftables map, or of a set if it has no value.

    Ports and marks are numbers. All other fields are text without quotes, such as "tcp",
    "10.0.1.0/24" or "goto of_3".
    """

    map: str
    key: Fields
    value: Fields = ()


Fact = Port | Chain | Peer | Neighbour | Forward | Rule | Route | Element

# Kernel entries are added in this order, because later types can depend on earlier ones.
_KINDS = (Port, Chain, Peer, Neighbour, Forward, Rule, Route, Element)

# Elements belong to the same virtual address or port if their keys have this many fields in common.
_SHARED_FIELDS_BY_MAP = {"vips": 1, "domain_ports": 1, "slots": 1, "ports": 2, "port_slots": 2}

# These nftables sets live in the host's network namespace instead of the router's.
HOST_SETS = frozenset(
    {"published", "published_at", "machines", "machines6", "subnets", "grpc_ports"}
)
# These sets live in the router's table for ARP.
ARP_SETS = frozenset({"on_link", "gateways"})


@dataclass(frozen=True, slots=True)
class Step:
    """An atomic change to the router's kernel state.

    It is either one nftables transaction or a change to a single entry, such as a route.
    """

    removed: tuple[Fact, ...] = ()
    added: tuple[Fact, ...] = ()


def steps(have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Return the changes that take the kernel from the state `have` to the state `want`.

    The changes are ordered so that the route to a task exists before the task receives traffic.
    Callers may omit entries that are common to both sets.
    """
    removed, added = sorted(have - want, key=_rank_fact), sorted(want - have, key=_rank_fact)
    outdated = {identify_fact(fact): fact for fact in removed}
    replaced: set[Fact] = set()
    result: list[Step] = []
    for fact in added:
        if not isinstance(fact, Element):
            old = outdated.get(identify_fact(fact))
            result.append(Step((old,) if old else (), (fact,)))
            replaced.update(result[-1].removed)
    result += _change_elements(
        [fact for fact in removed + added if isinstance(fact, Element)], want
    )
    result += [
        Step(removed=(fact,))
        for fact in reversed(removed)
        if not isinstance(fact, Element) and fact not in replaced
    ]
    return result


def identify_fact(fact: Fact) -> Hashable:
    """Return the key that uniquely identifies a route or other entry in the kernel."""
    match fact:
        case Element():
            return Element, fact.map, fact.key
        case Route():
            return Route, fact.destination, fact.table
        case Neighbour():
            return Neighbour, fact.address, fact.device
        case Forward():
            return Forward, fact.mac, fact.device
        case Peer():
            return Peer, fact.key
        case Port() | Chain() | Rule():
            return fact


def is_about_link(fact: Fact) -> bool:
    """Return True for a task's link or its route, which exist only while its container does."""
    return isinstance(fact, Port | Route) and fact.device.startswith(LINK_PREFIX)


def _rank_fact(fact: Fact) -> tuple[int, str]:
    return _KINDS.index(type(fact)), repr(fact)


def _change_elements(changed: list[Element], want: Set[Fact]) -> Iterator[Step]:
    """Yield transactions that add the elements found in `want` and delete the others."""
    on_host = [element for element in changed if element.map in HOST_SETS]
    for_arp = [element for element in changed if element.map in ARP_SETS]
    elsewhere = HOST_SETS | ARP_SETS
    in_router = [element for element in changed if element.map not in elsewhere]
    # Order the changes so that the host never forwards a port that has no backends in the router.
    for elements in (
        [element for element in on_host if element not in want],
        for_arp,
        in_router,
        [element for element in on_host if element in want],
    ):
        for batch in _batch_elements(elements):
            yield Step(
                removed=tuple(element for element in batch if element not in want),
                added=tuple(element for element in batch if element in want),
            )


def _batch_elements(elements: list[Element]) -> Iterator[list[Element]]:
    """Split nftables elements into batches, keeping each virtual IP or port with its backends."""
    groups: dict[Fields, list[Element]] = {(): []}
    for element in elements:
        shared_fields = _SHARED_FIELDS_BY_MAP.get(element.map, 0)
        groups.setdefault(element.key[:shared_fields], []).append(element)
    batch: list[Element] = []
    for group in groups.values():
        if batch and len(batch) + len(group) > ELEMENTS_PER_STEP:
            yield batch
            batch = []
        batch += group
    if batch:
        yield batch


def router_mark(cluster_id: str, node_id: str) -> str:
    """Return a short hash that distinguishes this node's router from others on the same host."""
    return hashlib.sha256(f"{cluster_id}\0{node_id}".encode()).hexdigest()[:10]


def link_device(task_id: str, network_id: str) -> str:
    """Return the router-side name of a task's veth pair, within Linux's 15-character limit."""
    return LINK_PREFIX + hashlib.sha256(f"{task_id}\0{network_id}".encode()).hexdigest()[:12]


def strip_prefix(address: str) -> str:
    """Remove the prefix length from an address, so "10.0.1.31/24" becomes "10.0.1.31"."""
    return address.partition("/")[0]


def task_mac(address: str) -> str:
    """Return the MAC that Docker would give to a container with this IPv4 address."""
    return "02:42:" + bytes(map(int, strip_prefix(address).split("."))).hex(":")


def inner_address(node_number: int) -> str:
    """Return the address at which other routers reach a node's router."""
    return f"{_INNER_PREFIX}.{node_number >> 8}.{node_number & 0xFF}"


def wireguard_address(node_number: int) -> str:
    """Return the address of a node's WireGuard device, in the upper half of INNER_SUBNET."""
    return inner_address(0x8000 | node_number)


def node_mac(node_number: int) -> str:
    """Return the MAC address shared by all of a node's tunnel devices."""
    return "02:53:57:00:" + node_number.to_bytes(2).hex(":")


def node_mark(node_number: int) -> int:
    """Return the firewall mark that routes reply packets back through the given node."""
    return node_number << 16


def node_table(node_number: int) -> int:
    """Return the ID of the routing table whose default route points to the given node."""
    return 1000 + node_number


def overlay_mtu(underlay_mtu: int) -> int:
    """Return the size of the largest packet that a node can send through its tunnel."""
    return underlay_mtu - WIREGUARD_HEADER_BYTES - VXLAN_HEADER_BYTES


def is_loopback(host: str) -> bool:
    return host.removeprefix("::ffff:").startswith("127.") or host == "::1"
