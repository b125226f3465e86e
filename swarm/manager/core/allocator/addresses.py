"""Allocate IP addresses for services and tasks, and a unique number for each node.

The search for a free value starts at a hash of the object's id. As a result, concurrent requests
rarely collide, released values are rarely reused soon, and no counter has to be stored. The store
rejects duplicates.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator
from ipaddress import IPv4Address

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.address_index import addresses_held_by
from swarm.manager.core.store.kinds import by_number
from swarm.model.networks.networks import (
    NODE_NUMBER_MAX,
    fixed_addresses_of,
    ip_of,
    overlay_networks_of,
    parse_subnet,
)
from swarm.model.networks.proxy import NEEDS_ADDON, PROXY_NETWORK
from swarm.model.services.containers import has_virtual_addresses


class AddressUnavailable(FailedPrecondition):
    """A network or address pool is full, a fixed address is in use, or the network is gone."""


def pick_service_addresses(
    view: View, service: api.Service, spec: api.ServiceSpec, *, publishes: bool
) -> list[api.NetworkAddress]:
    """Return the service's virtual IP on each network that its tasks join. Reuse existing ones.

    A service with a domain also gets one on the proxy's network, which its tasks don't join.
    """
    networks = _require_networks(view, overlay_networks_of(spec.task))
    if publishes:
        networks = _with_ingress(view, networks)
    if not has_virtual_addresses(spec):
        networks = []
    if spec.domains:
        if (network := view.get_by_name(api.Network, PROXY_NETWORK)) is None:
            raise AddressUnavailable(f"A domain {NEEDS_ADDON}")
        networks.append(network)
    fixed = fixed_addresses_of(spec.task.networks)
    kept = {each.network_id: each for each in service.addresses if ip_of(each) not in fixed}
    return [kept.get(row.id) or pick_address(view, row, service.id, fixed) for row in networks]


def reserve_addresses(view: View, service: api.Service, spec: api.ServiceSpec) -> list[str]:
    """Return the spec's static IPs. Raise AddressUnavailable if another service owns one of them.

    It isn't an error if only a task holds such an address. The service's new task then stays
    pending until that task has ended.
    """
    fixed = fixed_addresses_of(spec.task.networks)
    for ip in fixed:
        is_used = view.addresses.is_taken(ip) or view.addresses.count_reservers(ip)
        for other in view.services() if is_used and ip not in service.reserved_addresses else ():
            owned = (*other.reserved_addresses, *map(ip_of, other.addresses))
            if other.id != service.id and ip in owned:
                raise AddressUnavailable(f"address {ip} is already in use by service {other.name}")
    return fixed


def pick_task_addresses(
    view: View, task_id: str, references: Collection[api.NetworkReference], *, publishes: bool
) -> list[api.NetworkAddress]:
    """Return a task's address on each of its networks, with the primary address first."""
    networks = _require_networks(view, references)
    networks.sort(key=lambda n: (n.spec.internal, n.spec.annotations.name))
    if publishes:
        networks = _with_ingress(view, networks)
    fixed = {reference.network_id: reference.fixed_address for reference in references}
    addresses = [
        _take_address(view, row, ip)
        if (ip := fixed.get(row.id))
        else pick_address(view, row, task_id)
        for row in networks
    ]
    if addresses:
        addresses[0].primary = True
    return addresses


def pick_node_number(view: View, node_id: str) -> int:
    """Return an unused node number, or 0 if all are taken."""
    numbers = filter(None, _search_order(node_id, NODE_NUMBER_MAX + 1))
    return next((number for number in numbers if not view.find(api.Node, by_number, number)), 0)


def _require_networks(view: View, references: Iterable[api.NetworkReference]) -> list[api.Network]:
    networks: list[api.Network] = []
    for reference in references:
        network = view.get(api.Network, reference.network_id)
        if network is None:
            raise AddressUnavailable(f"network {reference.network_name} was removed")
        networks.append(network)
    return networks


def _with_ingress(view: View, networks: list[api.Network]) -> list[api.Network]:
    """Put the ingress network first if none of the networks can carry published ports.

    Published ports don't work over internal networks.
    """
    is_needed = all(row.spec.internal for row in networks)
    ingress = view.ingress_network() if is_needed else None
    return [ingress, *networks] if ingress else networks


def _take_address(view: View, network: api.Network, ip: str) -> api.NetworkAddress:
    if view.addresses.is_taken(ip):
        hint = _down_node_hint(view, lambda address: ip_of(address) == ip)
        raise AddressUnavailable(f"another task still has the address {ip}{hint}")
    prefix_length = network.subnet.partition("/")[2]
    return api.NetworkAddress(network_id=network.id, address=f"{ip}/{prefix_length}")


def pick_address(
    view: View, network: api.Network, owner_id: str, avoided: Collection[str] = ()
) -> api.NetworkAddress:
    subnet = parse_subnet(network.subnet)
    assert subnet is not None, "a network's subnet is validated when it is created"
    pool = parse_subnet(network.spec.ip_range or network.subnet) or subnet
    aux = network.spec.aux_addresses.values()
    excluded = {subnet[0], subnet[-1], *map(IPv4Address, (network.gateway, *aux))}
    if view.addresses.count_taken(network.id) < subnet.num_addresses - len(excluded):
        for offset in _search_order(owner_id, pool.num_addresses):
            candidate = pool.network_address + offset
            ip = str(candidate)
            if candidate not in excluded and ip not in avoided and view.addresses.is_free(ip):
                return api.NetworkAddress(network_id=network.id, address=f"{ip}/{subnet.prefixlen}")
    usable = pool.num_addresses - sum(address in pool for address in excluded)
    raise AddressUnavailable(
        f"network {network.spec.annotations.name} has no free address: {usable} of {usable} in use"
        + _down_node_hint(view, lambda address: address.network_id == network.id)
    )


def _down_node_hint(view: View, is_needed: Callable[[api.NetworkAddress], bool]) -> str:
    """Return a hint for the error message if down nodes still hold task addresses.

    Otherwise return an empty string.
    """
    for node in view.nodes_not_ready():
        held = (a for task in view.tasks_of_node(node.id) for a in addresses_held_by(task))
        if any(map(is_needed, held)):
            name = node.description.hostname or node.id
            return f". Tasks on node {name} keep theirs until it returns or you remove it"
    return ""


def _search_order(owner_id: str, size: int) -> Iterator[int]:
    """Yield every number below `size` once, in an order that depends on `owner_id`.

    `size` must be a power of two. Double hashing keeps searches short when most numbers are taken.
    """
    digest = hashlib.sha256(owner_id.encode()).digest()
    start, step = int.from_bytes(digest[:4]), int.from_bytes(digest[4:8]) | 1
    return ((start + turn * step) % size for turn in range(size))
