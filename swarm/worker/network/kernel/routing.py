"""Read and write a router's interfaces, routes, routing rules and neighbour entries."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping
from typing import Any

from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import Forward, Neighbour, Port, Route, Rule
from swarm.worker.network.kernel.netlink import EXISTING, MISSING, Netlink

RoutingFact = Port | Neighbour | Forward | Rule | Route

# Our routes are tagged with this protocol number, which no routing daemon uses.
ROUTE_PROTOCOL = 77
# The kernel evaluates routing rules with lower priority numbers first.
_OUTSIDE_RULE_PRIORITY = 10
_LOCAL_RULE_PRIORITY = 20
_UNMARKED_RULE_PRIORITY = 100
_NODE_RULE_PRIORITY = 200

_LOCAL_TABLE = 255
_NTF_SELF = 0x2
_NUD_PERMANENT = 0x80
_RTNH_F_ONLINK = 0x4
_RT_SCOPE_LINK = 253


def add_fixed_rules(netlink: Netlink) -> None:
    """Add the routing rules that don't depend on the cluster's state."""
    # Unmarked packets skip the routing rules for each node.
    unmarked = _describe_rule(Rule(0, facts.MAIN_TABLE), _UNMARKED_RULE_PRIORITY)
    outside = _describe_rule(Rule(facts.OUTSIDE_MARK, facts.OUTSIDE_TABLE), _OUTSIDE_RULE_PRIORITY)
    # The router has the gateway addresses of networks, but an outside host may have the same one.
    # So the kernel's rule for the router's own addresses moves behind the rule for the outside.
    local = {"table": _LOCAL_TABLE, "priority": _LOCAL_RULE_PRIORITY}
    for rule in (unmarked, outside, local):
        netlink.request("rule", "add", ignore=EXISTING, **rule)
    if any(not rule.get("FRA_PRIORITY") for rule in netlink.dump("rule", family=socket.AF_INET)):
        netlink.request("rule", "del", table=_LOCAL_TABLE, priority=0)


def read_facts(netlink: Netlink) -> Iterator[RoutingFact]:
    """Yield the router's current task interfaces, routes, neighbour entries and routing rules."""
    devices = netlink.list_devices()
    yield from (Port(name) for name in devices.values() if name.startswith(facts.LINK_PREFIX))
    yield from _read_routes(netlink, devices)
    yield from _read_forwards(netlink, devices)
    for entry in netlink.dump("neigh", family=socket.AF_INET):
        if entry["state"] & _NUD_PERMANENT and (device := devices.get(entry["ifindex"])):
            yield Neighbour(entry.get("NDA_DST"), entry.get("NDA_LLADDR"), device)
    for rule in netlink.dump("rule", family=socket.AF_INET):
        if rule.get("FRA_PRIORITY") == _NODE_RULE_PRIORITY:
            yield Rule(rule.get("FRA_FWMARK"), rule.get("FRA_TABLE"))


def add_fact(netlink: Netlink, fact: RoutingFact) -> None:
    """Add a route or other routing entry to the kernel, replacing any conflicting entry."""
    if isinstance(fact, Rule):
        netlink.request("rule", "add", ignore=EXISTING, **_describe_rule(fact))
    elif isinstance(fact, Port) or fact.device.startswith(facts.LINK_PREFIX):
        # Tolerate a missing interface, because its task can exit at any moment.
        if index := netlink.find_index(fact.device):
            netlink.request("link", "set", index=index, state="up", ignore=MISSING)
            if not isinstance(fact, Port):
                noun, arguments = _describe_entry(fact, index)
                netlink.request(noun, "replace", ignore=MISSING, **arguments)
    else:
        noun, arguments = _describe_entry(fact, netlink.index_of(fact.device))
        netlink.request(noun, "replace", **arguments)


def remove_fact(netlink: Netlink, fact: RoutingFact) -> None:
    """Remove a route or other routing entry from the kernel, if it exists."""
    if isinstance(fact, Rule):
        netlink.request("rule", "del", ignore=MISSING, **_describe_rule(fact))
    elif isinstance(fact, Port):
        netlink.delete_device(fact.device)
    elif index := netlink.find_index(fact.device):
        noun, arguments = _describe_entry(fact, index)
        netlink.request(noun, "del", ignore=MISSING, **arguments)


def _read_routes(netlink: Netlink, devices: Mapping[int, str]) -> Iterator[Route]:
    for route in netlink.dump("route", family=socket.AF_INET):
        if route["proto"] == ROUTE_PROTOCOL and (device := devices.get(route.get("RTA_OIF"))):
            prefix = route.get("RTA_DST")
            yield Route(
                destination=f"{prefix}/{route['dst_len']}" if prefix else "0.0.0.0/0",
                via=route.get("RTA_GATEWAY") or "",
                device=device,
                table=route.get("RTA_TABLE"),
                mtu=route.get(("RTA_METRICS", "RTAX_MTU")) or 0,
            )


def _read_forwards(netlink: Netlink, devices: Mapping[int, str]) -> Iterator[Forward]:
    for entry in netlink.dump("fdb"):
        device = devices.get(entry["ifindex"], "")
        if device == facts.VXLAN:
            yield Forward(
                entry.get("NDA_LLADDR"), entry.get("NDA_DST"), entry.get("NDA_VNI"), device
            )


def _describe_rule(rule: Rule, priority: int = _NODE_RULE_PRIORITY) -> dict[str, object]:
    return {
        "priority": priority,
        "fwmark": rule.mark,
        "fwmask": facts.NODE_MARK_MASK,
        "table": rule.table,
    }


def _describe_entry(
    fact: Neighbour | Forward | Route, device_index: int
) -> tuple[str, dict[str, Any]]:
    """Return the pyroute2 method name and arguments for a route, ARP entry or FDB entry."""
    if isinstance(fact, Route):
        return "route", _describe_route(fact, device_index)
    entry = {"ifindex": device_index, "lladdr": fact.mac, "state": _NUD_PERMANENT}
    if isinstance(fact, Neighbour):
        return "neigh", {**entry, "dst": fact.address}
    return "fdb", {**entry, "dst": fact.underlay, "vni": fact.vni, "flags": _NTF_SELF}


def _describe_route(route: Route, device_index: int) -> dict[str, object]:
    arguments: dict[str, object] = {
        "dst": route.destination,
        "oif": device_index,
        "table": route.table,
        "proto": ROUTE_PROTOCOL,
    }
    if route.via:
        arguments.update(gateway=route.via, flags=_RTNH_F_ONLINK)
    else:
        arguments.update(scope=_RT_SCOPE_LINK)
    if route.mtu:
        arguments.update(metrics={"mtu": route.mtu})
    return arguments
