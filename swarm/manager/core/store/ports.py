"""Detect conflicts between the ports that services publish.

An ingress port belongs to one service, because every node listens on it. Several services can
publish the same host-mode port on different nodes, unless it is also an ingress port. Ports that
are bound to two different host IPs never conflict.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.store.kinds import by_port
from swarm.manager.core.store.view import View
from swarm.model.networks.networks import addresses_overlap
from swarm.model.services.updates import reserved_ports

PortKey = tuple[api.Protocol.ValueType, int]
# Maps a publish mode and a port to the host IPs on which a service publishes the port.
_AddressesByPort = defaultdict[tuple[int, PortKey], list[str]]


def port_key(port: api.PortConfig) -> PortKey:
    return port.protocol, port.published_port


def _port_taken(key: PortKey, holder: api.Service) -> str:
    """Return the error message for a port conflict, in Docker's wording."""
    is_known = key[0] in api.Protocol.values()
    protocol = api.Protocol.Name(key[0]).removeprefix("PROTOCOL_").lower() if is_known else key[0]
    is_ingress = (api.PUBLISH_MODE_INGRESS, *key) in by_port(holder)
    how = "an ingress port" if is_ingress else "a host-published port"
    return (
        f"port '{key[1]}' is already in use by service '{holder.name}' ({holder.id}) as "
        f"{how} ({protocol}). Publish another port."
    )


def find_port_conflict(view: View, ports: Iterable[api.PortConfig], own_id: str) -> str | None:
    """Return an error message for the first port that conflicts with another service, or None."""
    addresses_by_service: dict[str, _AddressesByPort] = {}
    for port in ports:
        for mode, other in _conflicts_of(view, port, own_id):
            if other.id not in addresses_by_service:
                addresses_by_service[other.id] = _addresses_by_port(other)
            held = addresses_by_service[other.id][mode, port_key(port)]
            if any(addresses_overlap(host_ip, port.host_ip) for host_ip in held):
                return _port_taken(port_key(port), other)
    return None


def _conflicts_of(
    view: View, port: api.PortConfig, own_id: str
) -> Iterator[tuple[int, api.Service]]:
    """Yield (publish mode, service) for the other services that may conflict with the port."""
    if not port.published_port:
        return
    modes = [api.PUBLISH_MODE_INGRESS]
    if port.publish_mode == api.PUBLISH_MODE_INGRESS:
        modes.append(api.PUBLISH_MODE_HOST)
    for mode in modes:
        for other_id in view.port_holders(mode, *port_key(port)):
            if other_id != own_id and (other := view.service(other_id)) is not None:
                yield mode, other


def _addresses_by_port(service: api.Service) -> _AddressesByPort:
    addresses: _AddressesByPort = defaultdict(list)
    for port in reserved_ports(service):
        addresses[port.publish_mode, port_key(port)].append(port.host_ip)
    return addresses
