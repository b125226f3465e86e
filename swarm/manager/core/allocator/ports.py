"""Check requested published ports and allocate missing ones from Docker's range.

The store enforces uniqueness when it applies the transaction. This module reports conflicts early
and picks ports that are unlikely to collide.
"""

import re
from collections.abc import Collection, Iterator, Sequence

from swarm import api
from swarm.manager.core.allocator.data_paths import data_path_port
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.ports import PortKey, find_port_conflict, port_key
from swarm.model.messages import copy_with
from swarm.model.networks.networks import agent_port, ingress_ports, registry_port
from swarm.model.services.updates import reserved_ports

# The cluster chooses published ports from Docker's range.
FIRST, LAST = 30_000, 32_767
_COUNT = LAST - FIRST + 1


class PortUnavailable(FailedPrecondition):
    """A published port is used by another service or by the cluster, or no free port is left."""


def allocate_ports(
    view: View, wanted: Sequence[api.PortConfig], start: int, current: api.Service | None = None
) -> list[api.PortConfig]:
    """Return the requested ports, allocating a number for each ingress port that lacks one.

    When a service (`current`) is updated, it keeps its allocated ports. The search for a free port
    begins at offset `start`, which should vary by service so that concurrent requests don't
    collide. Host-mode ports without a number are left for the node to choose.

    Raise PortUnavailable on a conflict, including one between a host port and an ingress port.
    """
    if not wanted:
        return []
    own_id = current.id if current is not None else ""
    reserved = _find_cluster_ports(view)
    if current is not None:
        # Let a service keep any reserved port that it already publishes, so that updates don't
        # fail.
        reserved -= set(map(port_key, reserved_ports(current)))
    taken = dict.fromkeys(reserved)
    for port in wanted:
        if not port.published_port:
            continue
        if port_key(port) in reserved:
            raise PortUnavailable(
                f"Port {port.published_port} carries the traffic between the cluster's nodes. "
                "Publish another port."
            )
        taken[port_key(port)] = None
    if conflict := find_port_conflict(view, wanted, own_id):
        raise PortUnavailable(conflict)
    picked_before = _picked_before(current, taken)
    free = {
        protocol: _free_ports(view, protocol, start, taken) for protocol in api.Protocol.values()
    }
    ports: list[api.PortConfig] = []
    for port in wanted:
        filled = copy_with(port)
        if port.publish_mode == api.PUBLISH_MODE_INGRESS and not port.published_port:
            numbers = picked_before.get((port.protocol, port.target_port))
            filled.published_port = numbers.pop(0) if numbers else next(free[port.protocol])
            taken[port_key(filled)] = None
        ports.append(filled)
    return ports


def _find_cluster_ports(view: View) -> set[PortKey]:
    """Return the ports used by the managers, the agents and WireGuard.

    Publishing a manager's port would make the manager unreachable, because the kernel forwards a
    published port even if a program is listening on it.
    """
    ports: set[PortKey] = {(api.PROTOCOL_UDP, data_path_port(view))}
    for member in view.members():
        for address in (member.address, member.join_address):
            if not member.removed and (number := re.search(r":([0-9]{1,5})$", address)):
                ports.add((api.PROTOCOL_TCP, int(number[1])))
                if address == member.join_address:
                    ports.add((api.PROTOCOL_TCP, registry_port(int(number[1]))))
                    ports.add((api.PROTOCOL_TCP, agent_port(int(number[1]))))
    return ports


def _picked_before(
    current: api.Service | None, taken: Collection[PortKey]
) -> dict[PortKey, list[int]]:
    """Map each (protocol, target port) to the service's previously allocated ports, in order."""
    picked: dict[PortKey, list[int]] = {}
    ports = ingress_ports(reserved_ports(current) if current is not None else ())
    for key, port in {port_key(port): port for port in ports}.items():
        if FIRST <= port.published_port <= LAST and key not in taken:
            picked.setdefault((port.protocol, port.target_port), []).append(port.published_port)
    return picked


def _free_ports(
    view: View, protocol: api.Protocol.ValueType, start: int, taken: Collection[PortKey]
) -> Iterator[int]:
    """Yield the free ports from offset `start` on. Raise PortUnavailable after the last one."""
    modes = (api.PUBLISH_MODE_INGRESS, api.PUBLISH_MODE_HOST)
    for step in range(_COUNT):
        number = FIRST + (start + step) % _COUNT
        is_held = any(view.port_holders(mode, protocol, number) for mode in modes)
        if not is_held and (protocol, number) not in taken:
            yield number
    raise PortUnavailable(
        f"All ports from {FIRST} to {LAST} are in use. Choose a published port yourself."
    )
