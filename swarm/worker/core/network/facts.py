"""The state of a node's router as a set of facts, and the steps from one such set to another.

A fact is one entry in the kernel, such as a route. The wanted state and the state that is read
from the kernel have the same form, so a change and a repair are the same operation.
"""

from __future__ import annotations

import hashlib
from collections.abc import Hashable, Iterator, Set
from dataclasses import dataclass

from swarm import api
from swarm.model.networks import LOCAL_SUBNET

UPLINK = "up"  # This device connects the router to its machine.
VOID = "void"  # This device takes the packets for addresses that no task has.
VXLAN = "vx0"  # This device leads to the routers of other machines.
ENCRYPTED_VXLAN = "vxe"  # This device leads to other machines through WireGuard.
LAN = "vxl"  # This device leads to the other routers of the same machine.
WIREGUARD = "wg"
LINK_PREFIX = "t-"  # The router's end of every task's link has a name that starts like this.

DNS_ADDRESS = "198.18.0.1"  # Every router's DNS server has the same address.
MAIN_TABLE = 254  # Linux gives this number to its default routing table.
NODE_MARK_MASK = 0xFFFF0000  # These bits of a packet's mark hold a node's number.

# Tasks without a network of their own are on `local`, which never leaves their node.
LOCAL_NETWORK = api.Network(id="local", subnet=LOCAL_SUBNET, gateway="10.213.0.1")

VXLAN_HEADER_BYTES = 50
WIREGUARD_HEADER_BYTES = 60
IPV6_EXTRA_HEADER_BYTES = 20

# Larger nftables transactions stall traffic (kubernetes#139546).
ELEMENTS_PER_STEP = 1000


@dataclass(frozen=True, slots=True)
class Port:
    """The router's end of a task's link.

    Only the task's runtime can create the link. Adding this fact brings the link up if it exists,
    and removing the fact deletes the link.
    """

    device: str


@dataclass(frozen=True, slots=True)
class Chain:
    """An nftables chain that elements lead to. `rules.chain_rules` derives its rules."""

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
    """A routing rule, which selects a table for the packets that carry a node's mark."""

    mark: int
    table: int


@dataclass(frozen=True, slots=True)
class Route:
    """A route to a prefix such as "10.0.1.31/32" or "0.0.0.0/0".

    `via` is empty if the destination is directly on the device. An `mtu` of 0 means the device's.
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

# A fact may rely on facts of the kinds before its own.
_KINDS = (Port, Chain, Peer, Neighbour, Forward, Rule, Route, Element)

# These sets are in the machine's own nftables table. All others are in the router's.
HOST_SETS = frozenset({"published", "machines", "machines6", "subnets"})


@dataclass(frozen=True, slots=True)
class Step:
    """A change that the kernel makes completely or not at all.

    A step has either any number of elements of one table, or it removes, adds or replaces a single
    fact of another kind.
    """

    removed: tuple[Fact, ...] = ()
    added: tuple[Fact, ...] = ()


def steps(have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Return the steps that turn `have` into `want`.

    The order ensures that no connection is sent to a task without a route. Facts that are in both
    sets may be left out of both.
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
    """Return the key under which the kernel stores a fact. It holds one fact for each key."""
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


def _rank_fact(fact: Fact) -> tuple[int, str]:
    return _KINDS.index(type(fact)), repr(fact)


def _change_elements(changed: list[Element], want: Set[Fact]) -> Iterator[Step]:
    """Yield the transactions that add the changed elements in `want` and remove the others."""
    on_host = [element for element in changed if element.map in HOST_SETS]
    in_router = [element for element in changed if element.map not in HOST_SETS]
    # The machine may send a port to the router only while the router has tasks for that port.
    for elements in (
        [element for element in on_host if element not in want],
        in_router,
        [element for element in on_host if element in want],
    ):
        for batch in _batch_elements(elements):
            yield Step(
                removed=tuple(element for element in batch if element not in want),
                added=tuple(element for element in batch if element in want),
            )


def _batch_elements(elements: list[Element]) -> Iterator[list[Element]]:
    """Split elements into transactions. A virtual address or port stays together with its tasks."""
    groups: dict[Fields, list[Element]] = {(): []}
    for element in elements:
        shared_fields = {"vips": 1, "slots": 1, "ports": 2, "port_slots": 2}.get(element.map, 0)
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
    """Return ten hexadecimal digits that tell a node's router from the others on its machine."""
    return hashlib.sha256(f"{cluster_id}\0{node_id}".encode()).hexdigest()[:10]


def link_device(task_id: str, network_id: str) -> str:
    """Return the name of the router's end of a task's link. Linux allows 15 characters."""
    return LINK_PREFIX + hashlib.sha256(f"{task_id}\0{network_id}".encode()).hexdigest()[:12]


def strip_prefix(address: str) -> str:
    """Return "10.0.1.31" for "10.0.1.31/24"."""
    return address.partition("/")[0]


def task_mac(address: str) -> str:
    """Return the MAC that Docker would give to a container with this IPv4 address."""
    return "02:42:" + bytes(map(int, strip_prefix(address).split("."))).hex(":")


def inner_address(node_number: int) -> str:
    """Return the address at which other routers reach a node's router."""
    return f"198.19.{node_number >> 8}.{node_number & 0xFF}"


def wireguard_address(node_number: int) -> str:
    """Return the address of a node's WireGuard device, which is in 198.19.128.0/17."""
    return inner_address(0x8000 | node_number)


def wireguard_port(data_path_port: int) -> int:
    """Return the UDP port for WireGuard, which is the one below the port for VXLAN."""
    return data_path_port - 1


def node_mac(node_number: int) -> str:
    """Return the MAC that a node's router has on all devices that lead to other routers."""
    return "02:53:57:00:" + node_number.to_bytes(2).hex(":")


def node_mark(node_number: int) -> int:
    """Return the mark of connections whose answers must return through this node."""
    return node_number << 16


def node_table(node_number: int) -> int:
    """Return the number of the routing table that sends all packets to this node."""
    return 1000 + node_number


def overlay_mtu(data_path: api.DataPath, *, encrypted: bool = False) -> int:
    """Return the size of the largest packet that a node can send through its tunnel."""
    headers = VXLAN_HEADER_BYTES + (WIREGUARD_HEADER_BYTES if encrypted else 0)
    return data_path.mtu - headers - (IPV6_EXTRA_HEADER_BYTES if ":" in data_path.address else 0)
