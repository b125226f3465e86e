"""Find updates that wait for each other's host ports, as when two services swap them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.ports import PortKey, port_key


def takes_host_port(service: api.Service, holder: api.Service) -> bool:
    """Return True if the service needs a host port that the holder's update gives up."""
    change = holder.port_change
    freed = _host_ports(change.old_ports) - _host_ports(change.new_ports)
    return bool(freed & _host_ports(service.port_change.new_ports or service.ports))


def is_in_port_cycle(view: View, service: api.Service) -> bool:
    """Return True if the service's successors wait for outgoing tasks that wait for its ports."""
    pending, seen = [service], set[str]()
    while pending:
        for holder in _list_holders(view, pending.pop()):
            if holder.id == service.id:
                return True
            if holder.id not in seen and any(t.outgoing for t in view.running_tasks(holder.id)):
                seen.add(holder.id)
                pending.append(holder)
    return False


def _list_holders(view: View, service: api.Service) -> Iterator[api.Service]:
    for key in sorted(_host_ports(service.port_change.new_ports)):
        holders = filter(None, map(view.service, view.port_holders(api.PUBLISH_MODE_HOST, *key)))
        yield from (holder for holder in holders if takes_host_port(service, holder))


def _host_ports(ports: Iterable[api.PortConfig]) -> set[PortKey]:
    return {port_key(port) for port in ports if port.publish_mode == api.PUBLISH_MODE_HOST}
