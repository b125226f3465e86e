"""Choose the subnets of new networks from the cluster's address pools."""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Network

from swarm import api
from swarm.manager.core.allocator.addresses import AddressUnavailable
from swarm.manager.core.store import View
from swarm.manager.core.store.ids import id_from_number
from swarm.manager.core.store.kinds import by_address_block, by_route
from swarm.model.limits import TASKS_MAX
from swarm.model.networks.networks import (
    DEFAULT_ADDRESS_POOL,
    INGRESS_NAME,
    INGRESS_SUBNET,
    LOCAL_SUBNET,
    ROUTER_SUBNET,
    fill_settings,
    parse_route,
    span_of,
)
from swarm.model.services.autoscaling import most_replicas

# Maps each reserved IP range to its purpose. Networks must not overlap these ranges.
RESERVED_RANGES = {
    "0.0.0.0/8": "hosts without an address",
    LOCAL_SUBNET: "tasks without a network",
    "127.0.0.0/8": "loopback",
    "169.254.0.0/16": "link-local addresses",
    ROUTER_SUBNET: "the nodes' routers",
    "224.0.0.0/3": "multicast and broadcast",
}
# These ranges are used if the nodes have routes to all of the default pool.
_SPARE_POOLS = ("172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")
_INGRESS_LENGTH = 16
# A subnet of at least this size contains a node's address only if it contains its whole block.
_BLOCK_LENGTH = 24
# If the nodes' routes leave no room, workers' routes that are wider than this are ignored first.
_NARROW_ROUTE_LENGTH = 16


def default_ingress(cluster_id: str, routes: Iterable[str] = ()) -> api.Network:
    """Return the ingress network that a cluster starts with. `routes` are its first node's."""
    digest = hashlib.sha256(f"{cluster_id}:{INGRESS_NAME}".encode()).digest()
    subnet = _find_ingress_subnet([*RESERVED_RANGES, *_select_routes(routes)])
    return api.Network(
        id=id_from_number(int.from_bytes(digest[:16])),
        spec=api.NetworkSpec(annotations=api.Annotations(name=INGRESS_NAME), ingress=True),
        subnet=str(subnet),
        gateway=str(subnet[1]),
    )


def pick_ingress_subnet(view: View) -> IPv4Network:
    """Return the subnet for a new ingress network."""
    networks = (row.subnet for row in view.rows(api.Network))
    routes = next(_list_route_sets(view))
    return _find_ingress_subnet([*RESERVED_RANGES, *networks, *routes])


def pick_subnet(view: View, members: Iterable[api.ServiceSpec] = ()) -> IPv4Network:
    """Return the first free subnet in the address pools, or raise AddressUnavailable.

    The subnet has the default size unless the services in `members` need more addresses. We allow
    two per task, because old and new tasks overlap during updates and node failures.
    """
    nodes = len(view.nodes())
    addresses_min = sum(2 + 2 * (most_replicas(spec) or nodes) for spec in members)
    settings = fill_settings((view.cluster() or api.Cluster()).network)
    length = min(settings.subnet_length, 32 - min(addresses_min, TASKS_MAX).bit_length())
    taken = list(_taken_ranges(view, length))
    for routes in _list_route_sets(view):
        if subnet := _find_free(_list_pools(settings), length, [*taken, *routes]):
            return subnet
    raise AddressUnavailable(
        f"The address pool {', '.join(settings.address_pools)} has no free /{length} subnet. "
        "Choose a subnet yourself, or run `swarmctl network prune`."
    )


def find_hidden_pool(settings: api.NetworkSettings, routes: Iterable[str]) -> str | None:
    """Return a pool that the user chose and in which the routes leave no room, or None."""
    taken = _select_routes(routes)
    pools = () if _has_default_pool(settings) else settings.address_pools
    return next((p for p in pools if not _find_free([p], settings.subnet_length, taken)), None)


def _has_default_pool(settings: api.NetworkSettings) -> bool:
    return settings.address_pools == [DEFAULT_ADDRESS_POOL]


def _list_pools(settings: api.NetworkSettings) -> list[str]:
    return [*settings.address_pools, *(_SPARE_POOLS if _has_default_pool(settings) else ())]


def _list_route_sets(view: View) -> Iterator[list[str]]:
    """Yield the routes to avoid, and then ever fewer of them.

    Workers aren't trusted, so their routes must never keep the cluster from creating networks.
    """
    trusted = _select_routes(route for node in view.manager_nodes() for route in by_route(node))
    routes = view.index_keys(api.Node, by_route)
    yield _select_routes(routes)
    yield trusted + _select_routes(routes, _NARROW_ROUTE_LENGTH)
    yield trusted


def _find_ingress_subnet(taken: Sequence[str]) -> IPv4Network:
    # The last spare pool comes first, because Docker's own bridges soon fill the others.
    pools = (INGRESS_SUBNET, *reversed(_SPARE_POOLS), DEFAULT_ADDRESS_POOL)
    return _find_free(pools, _INGRESS_LENGTH, taken) or IPv4Network(INGRESS_SUBNET)


def _find_free(pools: Iterable[str], length: int, taken: Iterable[str]) -> IPv4Network | None:
    """Return the pools' first subnet with this prefix length that overlaps nothing in `taken`."""
    size = 1 << (32 - length)
    spans = sorted(filter(None, map(span_of, taken)))
    for pool in map(IPv4Network, pools):
        start = int(pool.network_address)
        for first, last in spans:
            if first < start + size and start <= last:
                start = (last // size + 1) * size
        if start + size - 1 <= int(pool.broadcast_address):
            return IPv4Network((start, length))
    return None


def _taken_ranges(view: View, length: int) -> Iterator[str]:
    """Yield the ranges that a new subnet with this prefix length must not overlap."""
    yield from (*RESERVED_RANGES, INGRESS_SUBNET, *view.addresses.subnets_in_use())
    yield from (row.subnet for row in view.rows(api.Network))
    if length <= _BLOCK_LENGTH:
        yield from view.index_keys(api.Node, by_address_block)
        return
    for node in view.nodes():
        # Treat each address as a single host (/32). Otherwise a node could block a whole address
        # pool by reporting a subnet as its address.
        yield from (f"{node.status.address}/32", f"{node.description.data_path.address}/32")


def _select_routes(texts: Iterable[str], length_min: int = 0) -> list[str]:
    """Return the routes that name a network, and whose prefix has at least this length."""
    return [
        text for text in texts if (route := parse_route(text)) and route.prefixlen >= length_min
    ]
