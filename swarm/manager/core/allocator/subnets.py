"""Choose the subnets of new networks from the cluster's address pools."""

import hashlib
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network

from swarm import api
from swarm.manager.core.allocator.addresses import AddressUnavailable
from swarm.manager.core.store import View
from swarm.manager.core.store.ids import id_from_number
from swarm.model.limits import TASKS_MAX
from swarm.model.networks import (
    INGRESS_NAME,
    INGRESS_SUBNET,
    LOCAL_SUBNET,
    ROUTER_SUBNET,
    fill_settings,
    parse_subnet,
)

# Maps each reserved IP range to its purpose. Networks must not overlap these ranges.
RESERVED_RANGES = {
    "0.0.0.0/8": "hosts without an address",
    LOCAL_SUBNET: "tasks without a network",
    "127.0.0.0/8": "loopback",
    "169.254.0.0/16": "link-local addresses",
    ROUTER_SUBNET: "the nodes' routers",
    "224.0.0.0/3": "multicast and broadcast",
}


def default_ingress(cluster_id: str) -> api.Network:
    """Return the ingress network that a cluster starts with."""
    digest = hashlib.sha256(f"{cluster_id}:{INGRESS_NAME}".encode()).digest()
    return api.Network(
        id=id_from_number(int.from_bytes(digest[:16])),
        spec=api.NetworkSpec(annotations=api.Annotations(name=INGRESS_NAME), ingress=True),
        subnet=INGRESS_SUBNET,
        gateway=str(IPv4Network(INGRESS_SUBNET)[1]),
    )


def pick_subnet(view: View, members: Iterable[api.ServiceSpec] = ()) -> IPv4Network:
    """Return the first free subnet in the address pools, or raise AddressUnavailable.

    The subnet has the default size unless the services in `members` need more addresses. We allow
    two per task, because old and new tasks overlap during updates and node failures.
    """
    nodes = len(view.nodes())
    addresses_min = sum(2 + 2 * (spec.replicated.replicas or nodes) for spec in members)
    settings = fill_settings((view.cluster() or api.Cluster()).network)
    length = min(settings.subnet_length, 32 - min(addresses_min, TASKS_MAX).bit_length())
    size = 1 << (32 - length)
    taken = sorted((int(s.network_address), int(s.broadcast_address)) for s in _taken_ranges(view))
    for pool in map(IPv4Network, settings.address_pools):
        start = int(pool.network_address)
        for first, last in taken:
            if first < start + size and start <= last:
                start = (last // size + 1) * size
        if start + size - 1 <= int(pool.broadcast_address):
            return IPv4Network((start, length))
    raise AddressUnavailable(
        f"The address pool {', '.join(settings.address_pools)} has no free /{length} subnet. "
        "Choose a subnet yourself, or run `swarmctl network prune`."
    )


def _taken_ranges(view: View) -> Iterator[IPv4Network]:
    texts = [*RESERVED_RANGES, INGRESS_SUBNET, *(row.subnet for row in view.rows(api.Network))]
    for node in view.nodes():
        # Treat each address as a single host (/32). Otherwise a node could block a whole address
        # pool by reporting a subnet as its address.
        texts += [f"{node.status.address}/32", f"{node.description.data_path.address}/32"]
    yield from filter(None, map(parse_subnet, texts))
    yield from view.addresses.subnets_in_use()
