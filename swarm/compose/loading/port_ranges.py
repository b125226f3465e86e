"""Expands the ranges in a merged project's `ports`, after it has counted them."""

from __future__ import annotations

from swarm.compose.errors import ComposeError
from swarm.compose.loading.budget import Budget
from swarm.compose.loading.merging import identify_port
from swarm.compose.loading.short_forms import parse_ranges
from swarm.compose.tree import (
    Listing,
    Mapping,
    Node,
    Scalar,
    as_listing,
    as_mapping,
    map_services,
    text_at,
)
from swarm.model.limits import FROM_USER
from swarm.model.networks.ports import check_port_count, format_port_range, parse_port_range

_USUAL = ("target", "published", "protocol", "mode", "host_ip")
# This is enough for an IPv6 address.
_USUAL_LENGTH_MAX = 45


def expand_port_ranges(tree: Mapping, budget: Budget) -> Mapping:
    """Return the project with one entry for each target port, or raise ComposeError."""
    tree, total = map_services(tree, _drop_repeated_ranges), 0
    for name, service in as_mapping(tree.get("services"), "services").entries.items():
        ports = as_listing(as_mapping(service, name).get("ports"), "ports")
        ranges = [(text_at(port, "host_ip"), _count_ports(port)) for port in ports]
        try:
            check_port_count(ranges)
        except ValueError as error:
            raise ComposeError(ports.place, f"service {name} has {error}") from None
        total += sum(length for _, length in ranges)
        if total > FROM_USER.items_total:
            reason = f"the project has more than {FROM_USER.items_total} ports. Publish fewer."
            raise ComposeError(ports.place, reason)
        for port, (_, length) in zip(ports, ranges, strict=True):
            _count_extras(as_mapping(port, "ports"), length - 1, budget)
    return map_services(tree, _expand_service)


def _drop_repeated_ranges(_: str, service: Mapping) -> Mapping:
    """Keep only the last of equal ranges, so that a range in two files counts once."""
    if not isinstance(ports := service.get("ports"), Listing):
        return service
    last_index_by_port = {identify_port(port): index for index, port in enumerate(ports)}
    last = set(last_index_by_port.values())
    kept = (port for index, port in enumerate(ports) if index in last or _count_ports(port) == 1)
    return service.with_key("ports", Listing(tuple(kept), ports.place))


def _count_ports(port: Node) -> int:
    return max(1, *(len(parse_port_range(text_at(port, key))) for key in ("target", "published")))


def _count_extras(port: Mapping, copies: int, budget: Budget) -> None:
    """Count the values that a range repeats, except the short ones that any port has."""
    extras = port.without(*(key for key in _USUAL if len(text_at(port, key)) <= _USUAL_LENGTH_MAX))
    for _ in range(copies if extras.entries else 0):
        for value in extras.entries.values():
            budget.spend_tree(port.place, value)
        budget.spend(port.place, 0, sum(map(len, extras.entries)))


def _expand_service(_: str, service: Mapping) -> Mapping:
    if not isinstance(ports := service.get("ports"), Listing):
        return service
    items = tuple(one for port in ports for one in _expand_port(as_mapping(port, "ports")))
    return service.with_key("ports", Listing(items, ports.place))


def _expand_port(port: Mapping) -> list[Mapping]:
    target_text, published_text = text_at(port, "target"), text_at(port, "published")
    if "-" not in target_text:
        return [port]
    written = f"{published_text}:{target_text}".removeprefix(":")
    targets, published = parse_ranges(target_text, published_text, written, port.place)
    rest, expanded = port.without("published").entries, list[Mapping]()
    for index, target in enumerate(targets):
        entries = rest | {"target": Scalar(target, port.place)}
        if published:
            own = published[index : index + 1] if len(targets) > 1 else published
            entries["published"] = Scalar(format_port_range(own[0], own[-1]), port.place)
        expanded.append(Mapping(entries, port.place, "", port.keys))
    return expanded
