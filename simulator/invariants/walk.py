"""Traces a connection's first packet through the simulated routers.

This models the kernel's routing and nftables rules. The load balancer picks one of a service's
tasks at random, so a trace returns one outcome for each task that it could pick.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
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
from swarm.worker.core.network.reservations import Published

OUTSIDE_ADDRESS = "203.0.113.1"  # RFC 5737 reserves this address for examples.
_TUNNELS = (facts.VXLAN, facts.LAN)


class Outcome(NamedTuple):
    """The result of tracing a packet, including its last node and final destination address.

    A delivered packet leaves through `device`. For a dropped packet, `fault` gives the reason.
    """

    node_id: str
    device: str
    address: str
    fault: str = ""


class RouterFacts:
    """One node's routes and nftables entries, indexed for fast lookup."""

    def __init__(
        self, node: api.PeerNode, found: Iterable[Fact], machine_ports: Set[Published] = frozenset()
    ) -> None:
        self.node = node
        self.machine_ports = machine_ports
        self.facts = frozenset(found)
        self._routes: dict[tuple[int, str], Route] = {}
        self._maps: dict[str, dict[Fields, Fields]] = {}
        for fact in self.facts:
            if isinstance(fact, Route):
                self._routes[fact.table, fact.destination] = fact
            elif isinstance(fact, Element):
                self._maps.setdefault(fact.map, {})[fact.key] = fact.value

    def find_route(self, address: str, table: int = facts.MAIN_TABLE) -> Route:
        """Return the most specific route to an address, falling back to the default route."""
        routes = (self._routes.get((table, prefix)) for prefix in _list_prefixes(address))
        return next(filter(None, routes), Route("0.0.0.0/0", "", facts.UPLINK))

    def find_value(self, name: str, *key: str | int) -> Fields | None:
        """Look up a key in the nftables map `name`, and return None if it is missing."""
        return self._maps.get(name, {}).get(key)

    def find_by_subnet(self, name: str, address: str) -> Fields | None:
        """Look up an IP address in an nftables map keyed by subnet, or return None."""
        values = (self.find_value(name, prefix) for prefix in _list_prefixes(address))
        return next((value for value in values if value is not None), None)

    def count_preferred(self, address: str, port: int) -> int:
        """Return how many of a domain's first slots get its first few connections."""
        verdict = self.find_value("domain_ports", address, port)
        assert verdict is not None, "the caller has reached this port"
        return int(str(verdict[0]).split("_")[2])  # Such as "goto site_10.0.2.7_1_of_3".

    def stop_packet(self, address: str, fault: str) -> Outcome:
        return Outcome(self.node.node_id, "", address, fault)


Routers = Mapping[str, RouterFacts]


def walk_from_task(
    routers: Routers, node_id: str, source: str, destination: str, port: int = 0
) -> list[Outcome]:
    """Trace a packet that a task on node `node_id` sends from `source` to `destination`.

    Only a domain's address cares about the TCP `port`. For that, the return path is checked too.
    """
    router = routers[node_id]
    if router.find_value("own", router.find_route(source).device, source) is None:
        return [router.stop_packet(destination, f"no link may send from {source}")]
    home = router.find_value("homes", source)
    around = [(f"jump home_{prefix.replace('/', '_')}",) for prefix in _list_prefixes(destination)]
    if home is not None and home not in around:
        if fault := _filter_packet(router, source, destination, facts.UPLINK):
            return [router.stop_packet(destination, fault)]
        return [Outcome(node_id, facts.UPLINK, destination)]
    key = (destination,)
    if targets := _list_targets(router, router.find_value("vips", *key), "slots", key):
        return [_deliver_packet(routers, router, source, one, is_balanced=True) for one in targets]
    if targets := _list_targets(
        router, router.find_value("domain_ports", *key, port), "slots", key
    ):
        return [_deliver_and_answer(routers, router, source, target) for target in targets]
    return [_deliver_packet(routers, router, source, destination)]


def is_detour_refused(router: RouterFacts, next_hop: str) -> bool:
    """Return True if the router refuses a task's packets for the outside with this next hop."""
    is_on_link = router.find_by_subnet("on_link", next_hop) is not None
    return is_on_link and router.find_value("gateways", next_hop) is None


def walk_from_outside(
    routers: Routers, node_id: str, protocol: str, port: int, address: str = ""
) -> list[Outcome]:
    """Trace an external client's packet to a port at a node's address, and check the return path.

    Return an empty list if the port is closed, or if the agent's proxy serves it.
    """
    router = routers[node_id]
    everywhere = router.find_value("published", protocol, port)
    if everywhere is None and router.find_value("published_at", protocol, port, address) is None:
        return []
    key = (protocol, port)
    targets = _list_targets(router, router.find_value("ports", *key), "port_slots", key) or [""]
    return [_deliver_and_answer(routers, router, OUTSIDE_ADDRESS, target) for target in targets]


def _deliver_and_answer(routers: Routers, router: RouterFacts, source: str, target: str) -> Outcome:
    """Trace a balanced packet from outside the target's network, and check the return path."""
    outcome = _deliver_packet(routers, router, source, target, is_balanced=True)
    last = routers[outcome.node_id]
    if not outcome.fault and last is not router and not _has_way_back(last, router):
        return last.stop_packet(target, f"answers have no route to {router.node.hostname}")
    return outcome


def _list_targets(
    router: RouterFacts, verdict: Fields | None, slots: str, key: Fields
) -> list[str]:
    """Return the backend IPs of a virtual IP or published port, with "" for missing entries."""
    count = int(str(verdict[0]).rpartition("_")[2]) if verdict else 0
    return [str((router.find_value(slots, *key, slot) or [""])[0]) for slot in range(count)]


def _deliver_packet(
    routers: Routers, router: RouterFacts, source: str, target: str, *, is_balanced: bool = False
) -> Outcome:
    if not target:
        return router.stop_packet(target, "a task is missing from the load balancer's map")
    visited: set[str] = set()
    while router.node.node_id not in visited:
        visited.add(router.node.node_id)
        route = router.find_route(target)
        # The proxy's chain trusts its own load balancer, and the router that a packet comes from.
        is_trusted = (
            is_balanced if len(visited) == 1 else route.device.startswith(facts.LINK_PREFIX)
        )
        if fault := _filter_packet(router, source, target, route.device, is_trusted=is_trusted):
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


def _filter_packet(
    router: RouterFacts, source: str, target: str, device: str, *, is_trusted: bool = False
) -> str:
    """Return the reason why the router drops a new connection, or "" if it is forwarded."""
    is_here = device not in (*_TUNNELS, facts.UPLINK)
    if is_here and router.find_value("leaving", target) is not None:
        return f"the task at {target} is stopping"
    if device == facts.VOID:
        return f"there is no route to {target}"
    if device.startswith(facts.LINK_PREFIX) and Port(device) not in router.facts:
        return f"the link {device} is missing"
    if source == OUTSIDE_ADDRESS:
        return ""
    is_sealed = router.find_value("sealed", router.find_route(source).device) is not None
    if is_sealed and device == facts.UPLINK:
        return f"the task at {source} has only internal networks"
    verdict = router.find_by_subnet("nets", source)
    if verdict is None:
        return f"{source} is on no known network"
    _, address, length, kind = str(verdict[0]).split("_")  # Such as "jump net_10.0.1.0_24_open".
    subnet = f"{address}/{length}"
    if kind == "proxy":
        return "" if is_trusted else f"the proxy may not connect to {target}"
    if kind != "ingress" and subnet in _list_prefixes(target):
        return ""
    if kind != "internal" and device == facts.UPLINK:
        return ""
    return f"tasks on {subnet} may not connect to {target}"


def _find_tunnel_fault(sender: RouterFacts, receiver: RouterFacts, device: str) -> str:
    """Return the reason why the tunnel between two routers is broken, or "" if it works."""
    number, name = receiver.node.number, receiver.node.hostname
    here, there = sender.node.data_path, receiver.node.data_path
    mac = facts.node_mac(number)
    if Neighbour(facts.inner_address(number), mac, device) not in sender.facts:
        return f"{device} has no neighbour entry for {name}"
    if device == facts.LAN:
        return "" if here.machine == there.machine else f"{name} is on another machine"
    if Forward(mac, facts.wireguard_address(number), number, device) not in sender.facts:
        return f"{device} has no forwarding entry that leads to {name} through WireGuard"
    is_mutual = _has_peer(sender, receiver.node) and _has_peer(receiver, sender.node)
    return "" if is_mutual else f"this node and {name} lack each other's WireGuard keys"


def _has_peer(router: RouterFacts, node: api.PeerNode) -> bool:
    path = node.data_path
    endpoint = (path.address, path.port)
    return Peer(path.wireguard_key, endpoint, facts.wireguard_address(node.number)) in router.facts


def _has_way_back(router: RouterFacts, entrance: RouterFacts) -> bool:
    """Return True if replies are routed back through the node that the client connected to."""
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
