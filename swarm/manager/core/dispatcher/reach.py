"""The table that tells agents how to reach nodes, networks, services and their tasks.

It is computed once per change and shared by all agent sessions. Nodes, networks and services with a
published port go to every agent. `subscriptions.py` decides who gets the other services.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from swarm import api
from swarm.manager.core.data_paths import describe_peer
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.reverse_index import ReverseIndex
from swarm.manager.core.store import RowKey, StoreChange, View, is_down
from swarm.manager.core.store.address_index import addresses_held_by, subnets_overlap
from swarm.model.autoscaling import most_replicas
from swarm.model.containers import compose_container_name, has_virtual_addresses
from swarm.model.messages import copy_with
from swarm.model.networks import (
    OVERLAP_OPTION,
    first_hostname_of,
    ingress_ports,
    overlay_networks_of,
)
from swarm.model.stacks import project_of


class ReachTable:
    """A routing table with sequence-numbered entries, so agents can be sent incremental updates.

    Each entry is a serialized ManagerMessage. Entries can simply be concatenated, because protobuf
    merges them when parsing.
    """

    def __init__(self, quarantine: Quarantine | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        self._dirty_services: dict[str, None] = {}
        self._dirty_nodes: dict[str, None] = {}
        self._dirty_networks: dict[str, None] = {}
        # The routing entries that all agents receive, as (sequence number, data) pairs ordered by
        # last change. Empty data marks a deletion.
        self._public: dict[RowKey, tuple[int, bytes]] = {}
        self.number = 0
        # The routing entries of services that publish no ports, keyed by service id.
        self.private: dict[str, bytes] = {}
        # Maps each service to the ids of the networks that it or its tasks are on.
        self.members = ReverseIndex[str]()
        self._subnet_by_network: dict[str, str] = {}
        # A deleted network stays available to its tasks until they have shut down.
        self._removed_networks: dict[str, None] = {}

    def start(self, view: View) -> None:
        """Queue every node, network and service to be added to the routing table."""
        self._dirty_nodes = {node.id: None for node in view.nodes()}
        self._dirty_networks = {network.id: None for network in view.rows(api.Network)}
        self._dirty_services = {service.id: None for service in view.services()}

    def apply_change(self, change: StoreChange, view: View) -> None:
        """Invalidate the routing entries that a store change may affect."""
        row = change.row
        if isinstance(row, api.Task):
            is_listed = row.service_id in self.members.values_by_id or row.addresses
            if is_listed and _backend_state(change.old) != _backend_state(change.new):
                self._dirty_services[row.service_id] = None
        elif isinstance(row, api.Service):
            if row.id in self.members.values_by_id or _is_reachable(row, view):
                self._dirty_services[row.id] = None
        elif isinstance(row, api.Network):
            self._dirty_networks[row.id] = None
        elif isinstance(row, api.Node):
            self._node_changed(row.id, change, view)

    def _node_changed(self, node_id: str, change: StoreChange, view: View) -> None:
        old, new = (row if isinstance(row, api.Node) else None for row in (change.old, change.new))
        peer_changed = (old and describe_peer(old, view)) != (new and describe_peer(new, view))
        if peer_changed:
            self._dirty_nodes[node_id] = None
        if peer_changed or is_down(old) != is_down(new):
            for task in view.tasks_of_node(node_id):
                if task.service_id in self.members.values_by_id or task.addresses:
                    self._dirty_services[task.service_id] = None

    @property
    def is_dirty(self) -> bool:
        return bool(self._dirty_services or self._dirty_nodes or self._dirty_networks)

    def refresh(self, view: View) -> list[tuple[str, str]]:
        """Recompute the stale routing entries.

        For each changed service, return a (service id, network id) pair for every network that the
        service is on or has just left.
        """
        for node_id in self._dirty_nodes:
            with self._quarantine.guard(api.TABLE_NODE, node_id):
                peer = describe_peer(view.node(node_id) or api.Node(), view)
                entry = _serialize(api.Assignments(nodes=[peer])) if peer else b""
                self._publish_entry((api.TABLE_NODE, node_id), entry)
        self._dirty_nodes.clear()
        self._refresh_networks(view)
        changed: list[tuple[str, str]] = []
        for service_id in self._dirty_services:
            with self._quarantine.guard(api.TABLE_SERVICE, service_id):
                changed += [(service_id, key) for key in self._refresh_service(service_id, view)]
        self._dirty_services.clear()
        for network_id in list(self._removed_networks):
            if not self.members.ids_with(network_id):
                self._withdraw_network(network_id)
        return changed

    def entries_since(self, number: int) -> Iterator[bytes]:
        """Yield the cluster-wide routing changes since sequence `number`. Pass 0 to get all."""
        for key, (changed_at, entry) in reversed(self._public.items()):
            if changed_at <= number:
                return
            if entry or number:
                yield entry or serialize_deletion(*key)

    def is_public(self, service_id: str) -> bool:
        """Return True if the service's routing information is sent to every agent."""
        return bool(self._public_entry((api.TABLE_SERVICE, service_id)))

    def _public_entry(self, key: RowKey) -> bytes:
        return self._public.get(key, (0, b""))[1]

    def _publish_entry(self, key: RowKey, entry: bytes) -> None:
        if entry != self._public_entry(key):
            self.number += 1
            self._public.pop(key, None)
            self._public[key] = (self.number, entry)

    def _refresh_networks(self, view: View) -> None:
        rows = {key: view.get(api.Network, key) for key in self._dirty_networks}
        self._dirty_networks.clear()
        for network_id, network in rows.items():
            if network is None and network_id in self._subnet_by_network:
                self._removed_networks[network_id] = None
        for network in filter(None, rows.values()):
            # Withdraw deleted networks that overlap this one, because an agent's firewall rules
            # can't handle overlapping subnets.
            for removed_id in list(self._removed_networks):
                if subnets_overlap(network.subnet, self._subnet_by_network[removed_id]):
                    self._withdraw_network(removed_id)
            self._subnet_by_network[network.id] = network.subnet
            entry = _serialize(api.Assignments(networks=[_without_labels(network)]))
            self._publish_entry((api.TABLE_NETWORK, network.id), entry)

    def _withdraw_network(self, network_id: str) -> None:
        del self._removed_networks[network_id], self._subnet_by_network[network_id]
        self._publish_entry((api.TABLE_NETWORK, network_id), b"")
        self._dirty_services |= dict.fromkeys(self.members.ids_with(network_id))

    def _refresh_service(self, service_id: str, view: View) -> list[str]:
        """Recompute a service's routing entry, and return the ids of the affected networks."""
        service = _build_service(service_id, view, self._subnet_by_network)
        before = self.members.values_by_id.get(service_id, ())
        networks = {reference.network_id: None for reference in service.networks}
        networks |= {a.network_id: None for task in service.backends for a in task.addresses}
        entry = b""
        if service.ports or networks:
            entry = _serialize(api.Assignments(ingress=[service]))
            self.members.set_values(service_id, networks)
        else:
            self.members.remove_id(service_id)
        # If all nodes had routes to a removed service, keep those routes, since connections may
        # still be open.
        is_draining = view.service(service_id) is None and self.is_public(service_id)
        public, private = (entry, b"") if service.ports or is_draining else (b"", entry)
        self._publish_entry((api.TABLE_SERVICE, service_id), public)
        is_changed = self.private.pop(service_id, b"") != private
        if private:
            self.private[service_id] = private
        return list(dict.fromkeys(before) | networks) if is_changed else []


def serialize_deletion(table: api.Table.ValueType, key: str) -> bytes:
    """Serialize a message that tells an agent to forget a node, network or service."""
    if table == api.TABLE_NODE:
        return _serialize(api.Assignments(removed_node_ids=[key]))
    if table == api.TABLE_NETWORK:
        return _serialize(api.Assignments(removed_network_ids=[key]))
    return _serialize(api.Assignments(ingress=[api.IngressService(service_id=key)]))


def _serialize(assignments: api.Assignments) -> bytes:
    return api.ManagerMessage(assignments=assignments).SerializeToString()


def _without_labels(network: api.Network) -> api.Network:
    bare = copy_with(network)
    bare.ClearField("meta")
    bare.spec.ClearField("options")
    if OVERLAP_OPTION in network.spec.options:
        bare.spec.options[OVERLAP_OPTION] = ""
    bare.spec.annotations.ClearField("labels")
    return bare


def _build_service(service_id: str, view: View, network_ids: Container[str]) -> api.IngressService:
    """Build a service's routing entry, including only addresses on the given networks."""
    entry = api.IngressService(service_id=service_id)
    service = view.service(service_id)
    spec = (service and view.spec(service.id, service.revision)) or api.ServiceSpec()
    if service is not None:
        entry.service_name = service.name
        entry.stack, entry.created_at_ns = project_of(spec), service.meta.created_at_ns
        entry.first_hostname, entry.confined = first_hostname_of(spec), spec.confined
        entry.ports.extend(ingress_ports(service.ports))
        entry.networks.extend(overlay_networks_of(spec.task))
        # Tasks can't reach each other over the ingress network, so its virtual IP needs no rules.
        joined = {reference.network_id for reference in entry.networks}
        entry.addresses.extend(a for a in service.addresses if a.network_id in joined)
        entry.each_task = not has_virtual_addresses(spec)
        if most_replicas(spec) == 1 and (alias := compose_container_name(spec, 1)):
            # The name of a single replica leads to the virtual IP, which outlives the task. Proxies
            # such as nginx look up a name only once.
            for reference in entry.networks:
                reference.aliases.append(alias)
    has_ports = bool(entry.ports)
    for task in view.tasks_of_service(service_id):
        node = view.node(task.node_id) if has_ports or task.addresses else None
        if node is None or (service is None and is_down(node)):
            continue
        addresses = [a for a in addresses_held_by(task) if a.network_id in network_ids]
        ready = service is not None and _is_ready(task) and not is_down(node)
        if ready or addresses:
            entry.backends.add(
                task_id=task.id,
                node_id=node.id,
                node_number=node.number,
                slot=task.slot,
                alias=compose_container_name(spec, task.slot),
                hostname=task.hostname,
                desired_state=api.TASK_STATE_SHUTDOWN if is_down(node) else task.desired_state,
                addresses=addresses,
                ready=ready,
                # Agents send traffic to every endpoint that they are given.
                endpoints=task.status.endpoints if ready else (),
            )
    return entry


def _is_reachable(service: api.Service, view: View) -> bool:
    """Return True if the service publishes an ingress port or joins an overlay network."""
    spec = view.spec(service.id, service.revision)
    return bool(ingress_ports(service.ports) or (spec and overlay_networks_of(spec.task)))


def _is_ready(task: api.Task) -> bool:
    return task.status.state == api.TASK_STATE_RUNNING == task.desired_state


def _backend_state(task: object) -> object:
    """Return the task fields that affect routing and names, so that changes can be detected."""
    addresses = addresses_held_by(task)
    desired_state = task.desired_state if addresses and isinstance(task, api.Task) else None
    return _backend_endpoints(task), addresses, desired_state


def _backend_endpoints(task: object) -> list[api.PortEndpoint] | None:
    """Return the endpoints at which a task receives traffic, or None if it gets none."""
    return list(task.status.endpoints) if isinstance(task, api.Task) and _is_ready(task) else None
