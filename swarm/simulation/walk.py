"""Follows the first packet of a connection through the facts of all routers.

This is a model of what the kernel does with the facts and with its nftables rules. A router
chooses among a service's tasks at random, so a walk returns one outcome for each possible choice.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from swarm import api
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import (
    Element,
    Fact,
    Fields,
    Forward,
    Neighbour,
    Peer,
    Port,
    Route,
    Rule,
)
from swarm.worker.core.network.rules import parse_network_chain

OUTSIDE_ADDRESS = "203.0.113.1"  # RFC 5737 reserves this address for examples.
_TUNNELS = (facts.VXLAN, facts.ENCRYPTED_VXLAN, facts.LAN)


class Outcome(NamedTuple):
    """The end of a packet's way, at the router of `node_id`, with the destination `address`.

    Either the packet leaves the router through `device`, or `fault` says what stops it.
    """

    node_id: str
    device: str
    address: str
    fault: str = ""


class RouterFacts:
    """The facts of one node's router, indexed for lookups."""

    def __init__(self, node: api.PeerNode, found: Iterable[Fact]) -> None:
        self.node = node
        self.facts = frozenset(found)
        self._routes: dict[tuple[int, str], Route] = {}
        self._maps: dict[str, dict[Fields, Fields]] = {}
        for fact in self.facts:
            if isinstance(fact, Route):
                self._routes[fact.table, fact.destination] = fact
            elif isinstance(fact, Element):
                self._maps.setdefault(fact.map, {})[fact.key] = fact.value

    def find_route(self, address: str, table: int = facts.MAIN_TABLE) -> Route:
        """Return the most specific route to an address. The default route leads to the machine."""
        routes = (self._routes.get((table, prefix)) for prefix in _list_prefixes(address))
        return next(filter(None, routes), Route("0.0.0.0/0", "", facts.UPLINK))

    def find_value(self, name: str, *key: str | int) -> Fields | None:
        """Return the value for a key of the map `name`, or None if the key is missing."""
        return self._maps.get(name, {}).get(key)

    def find_by_subnet(self, name: str, address: str) -> Fields | None:
        """Return the value that the map `name` has for the subnet around an address, or None."""
        values = (self.find_value(name, prefix) for prefix in _list_prefixes(address))
        return next((value for value in values if value is not None), None)

    def stop_packet(self, address: str, fault: str) -> Outcome:
        return Outcome(self.node.node_id, "", address, fault)


Routers = Mapping[str, RouterFacts]


def walk_from_task(routers: Routers, node_id: str, source: str, destination: str) -> list[Outcome]:
    """Follow a packet from the task with the address `source`. `routers` is indexed by node id."""
    router = routers[node_id]
    if router.find_value("own", router.find_route(source).device, source) is None:
        return [router.stop_packet(destination, f"no link may send from {source}")]
    targets = _list_targets(router, "vips", "slots", (destination,)) or [destination]
    return [_deliver_packet(routers, router, source, target) for target in targets]


def walk_from_outside(routers: Routers, node_id: str, protocol: str, port: int) -> list[Outcome]:
    """Follow a client's packet to a published "tcp" or "udp" port, and check the answer's way.

    Return no outcome if the machine leaves the port to the agent's proxy.
    """
    router = routers[node_id]
    if router.find_value("published", protocol, port) is None:
        return []
    outcomes: list[Outcome] = []
    for target in _list_targets(router, "ports", "port_slots", (protocol, port)) or [""]:
        outcome = _deliver_packet(routers, router, OUTSIDE_ADDRESS, target)
        last = routers[outcome.node_id]
        if not outcome.fault and last is not router and not _has_way_back(last, router):
            outcome = last.stop_packet(target, f"answers have no route to {router.node.hostname}")
        outcomes.append(outcome)
    return outcomes


def _list_targets(router: RouterFacts, chains: str, slots: str, key: Fields) -> list[str]:
    """Return the addresses behind a virtual address or a port, with "" for each empty slot."""
    verdict = router.find_value(chains, *key)
    count = int(str(verdict[0]).rpartition("_")[2]) if verdict else 0
    return [str((router.find_value(slots, *key, slot) or [""])[0]) for slot in range(count)]


def _deliver_packet(routers: Routers, router: RouterFacts, source: str, target: str) -> Outcome:
    if not target:
        return router.stop_packet(target, "a task is missing from the load balancer's map")
    visited: set[str] = set()
    while router.node.node_id not in visited:
        visited.add(router.node.node_id)
        route = router.find_route(target)
        if fault := _filter_packet(router, source, target, route.device):
            return router.stop_packet(target, fault)
        if route.device not in _TUNNELS:
            return Outcome(router.node.node_id, route.device, target)
        receiver = next((each for each in routers.values() if _is_next_hop(route, each)), None)
        if receiver is None:
            return router.stop_packet(target, f"no node has the address {route.via}")
        if fault := _find_tunnel_fault(router, receiver, route.device):
            return router.stop_packet(target, fault)
        router = receiver
    return router.stop_packet(target, f"the routes to {target} form a loop")


def _filter_packet(router: RouterFacts, source: str, target: str, device: str) -> str:
    """Return why a router doesn't forward a new connection to `device`, or "" if it does."""
    if not device.startswith("vx") and router.find_value("leaving", target) is not None:
        return f"the task at {target} is stopping"
    if device == facts.VXLAN and any(
        router.find_by_subnet("secret", address) is not None for address in (source, target)
    ):
        return f"the route to {target} isn't encrypted"
    if device == facts.VOID:
        return f"there is no route to {target}"
    if device.startswith(facts.LINK_PREFIX) and Port(device) not in router.facts:
        return f"the link {device} is missing"
    if source == OUTSIDE_ADDRESS:
        return ""
    verdict = router.find_by_subnet("nets", source)
    if verdict is None:
        return f"{source} is on no known network"
    access = parse_network_chain(str(verdict[0]).removeprefix("jump "))
    if access.each_other and access.subnet in _list_prefixes(target):
        return ""
    if access.outside and device == facts.UPLINK:
        return ""
    return f"tasks on {access.subnet} may not connect to {target}"


def _find_tunnel_fault(sender: RouterFacts, receiver: RouterFacts, device: str) -> str:
    """Return why packets on `device` don't get from one router to the other, or "" if they do."""
    number, name = receiver.node.number, receiver.node.hostname
    here, there = sender.node.data_path, receiver.node.data_path
    mac = facts.node_mac(number)
    if Neighbour(facts.inner_address(number), mac, device) not in sender.facts:
        return f"{device} has no neighbour entry for {name}"
    if device == facts.LAN:
        return "" if here.machine == there.machine else f"{name} is on another machine"
    underlay = there.address if device == facts.VXLAN else facts.wireguard_address(number)
    if Forward(mac, underlay, number, device) not in sender.facts:
        return f"{device} has no forwarding entry for {name}"
    if device == facts.ENCRYPTED_VXLAN:
        is_mutual = _has_peer(sender, receiver.node) and _has_peer(receiver, sender.node)
        return "" if is_mutual else f"this node and {name} lack each other's WireGuard keys"
    if (
        receiver.find_value("machines6" if ":" in here.address else "machines", here.address)
        is None
    ):
        return f"{name} refuses VXLAN packets from {here.address}"
    return ""


def _has_peer(router: RouterFacts, node: api.PeerNode) -> bool:
    path = node.data_path
    endpoint = (path.address, facts.wireguard_port(path.port))
    return Peer(path.wireguard_key, endpoint, facts.wireguard_address(node.number)) in router.facts


def _has_way_back(router: RouterFacts, entrance: RouterFacts) -> bool:
    """Return True if answers to a client return to the router at which the client connected."""
    number = entrance.node.number
    mark, table = facts.node_mark(number), facts.node_table(number)
    route = router.find_route(OUTSIDE_ADDRESS, table)
    return (
        router.find_value("nodes", facts.node_mac(number)) == (mark,)
        and Rule(mark, table) in router.facts
        and _is_next_hop(route, entrance)
        and not _find_tunnel_fault(router, entrance, route.device)
    )


def _is_next_hop(route: Route, router: RouterFacts) -> bool:
    return route.via == facts.inner_address(router.node.number)


@lru_cache(maxsize=1024)
def _list_prefixes(address: str) -> list[str]:
    """Return all prefixes that contain an address, from "ADDRESS/32" to "0.0.0.0/0"."""
    number = int(IPv4Address(address))
    return [str(IPv4Network((number, length), strict=False)) for length in range(32, -1, -1)]
