"""Detect conflicts between the ports that services publish.

An ingress port belongs to one service, because every node listens on it. Several services can
publish the same host-mode port on different nodes, unless it is also an ingress port. Ports that
are bound to two different host IPs never conflict.
"""

from swarm import api
from swarm.manager.core.store.kinds import by_port
from swarm.manager.core.store.view import View
from swarm.model.networks import addresses_overlap

PortKey = tuple[api.Protocol.ValueType, int]


def port_key(port: api.PortConfig) -> PortKey:
    return port.protocol, port.published_port


def port_taken(key: PortKey, holder: api.Service) -> str:
    """Return the error message for a port conflict, in Docker's wording."""
    is_known = key[0] in api.Protocol.values()
    protocol = api.Protocol.Name(key[0]).removeprefix("PROTOCOL_").lower() if is_known else key[0]
    is_ingress = (api.PUBLISH_MODE_INGRESS, *key) in by_port(holder)
    how = "an ingress port" if is_ingress else "a host-published port"
    return (
        f"port '{key[1]}' is already in use by service '{holder.name}' ({holder.id}) as "
        f"{how} ({protocol}). Publish another port."
    )


def conflicting_service(view: View, port: api.PortConfig, own_id: str) -> str | None:
    """Return the id of another service whose published ports conflict with `port`, or None."""
    if not port.published_port:
        return None
    modes = [api.PUBLISH_MODE_INGRESS]
    if port.publish_mode == api.PUBLISH_MODE_INGRESS:
        modes.append(api.PUBLISH_MODE_HOST)
    for mode in modes:
        for rival in view.port_holders(mode, *port_key(port)):
            if rival != own_id and _holds_address(view.service(rival), mode, port):
                return rival
    return None


def _holds_address(service: api.Service | None, mode: int, port: api.PortConfig) -> bool:
    return service is not None and any(
        (held.publish_mode, port_key(held)) == (mode, port_key(port))
        and addresses_overlap(held.host_ip, port.host_ip)
        for held in service.ports
    )
