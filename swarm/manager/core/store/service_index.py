"""Conflicts between the published ports of services.

An ingress port belongs to one service, because every node listens on it. Several services can
publish the same host-mode port on different nodes, unless it is also an ingress port.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store.view import View

PortKey = tuple[api.Protocol.ValueType, int]
Published = tuple[api.PublishMode.ValueType, api.Protocol.ValueType, int]


def published_ports(service: api.Service) -> Iterator[Published]:
    """Those that have a number."""
    for port in service.ports:
        if port.published_port:
            yield port.publish_mode, *port_key(port)


def port_key(port: api.PortConfig) -> PortKey:
    return port.protocol, port.published_port


def name_taken(name: str) -> str:
    return f"service {name} already exists. Choose another name, or update that service."


def port_taken(key: PortKey, holder: api.Service) -> str:
    """Return the error message for a port conflict, in Docker's wording."""
    is_known = key[0] in api.Protocol.values()
    protocol = api.Protocol.Name(key[0]).removeprefix("PROTOCOL_").lower() if is_known else key[0]
    is_ingress = (api.PUBLISH_MODE_INGRESS, *key) in published_ports(holder)
    how = "an ingress port" if is_ingress else "a host-published port"
    return (
        f"port '{key[1]}' is already in use by service '{holder.name}' ({holder.id}) as "
        f"{how} ({protocol}). Publish another port."
    )


def conflicting_service(view: View, port: api.PortConfig, own_id: str) -> str | None:
    """Return the id of another service whose published ports conflict with `port`, or None."""
    if not port.published_port:
        return None
    rivals = [*view.port_holders(api.PUBLISH_MODE_INGRESS, *port_key(port))]
    if port.publish_mode == api.PUBLISH_MODE_INGRESS:
        rivals += view.port_holders(api.PUBLISH_MODE_HOST, *port_key(port))
    return next((rival for rival in rivals if rival != own_id), None)


class ServiceIndex:
    def __init__(self) -> None:
        self.by_name: dict[str, api.Service] = {}
        # While a transaction is applied, an ingress port may be two services'.
        self.port_holders: dict[Published, dict[str, None]] = {}
        self.revisions: dict[str, list[int]] = {}

    def move_service(self, old: api.Service | None, new: api.Service | None) -> None:
        if old is not None:
            if new is None or new.name != old.name:
                del self.by_name[old.name]
            for port in dict.fromkeys(published_ports(old)):
                holders = self.port_holders[port]
                del holders[old.id]
                if not holders:
                    del self.port_holders[port]
        if new is not None:
            self.by_name[new.name] = new
            for port in published_ports(new):
                self.port_holders.setdefault(port, {})[new.id] = None

    def move_revision(
        self, old: api.ServiceRevision | None, new: api.ServiceRevision | None
    ) -> None:
        if old is not None:
            numbers = self.revisions[old.service_id]
            del numbers[bisect_left(numbers, old.revision)]
            if not numbers:
                del self.revisions[old.service_id]
        if new is not None:
            insort(self.revisions.setdefault(new.service_id, []), new.revision)
