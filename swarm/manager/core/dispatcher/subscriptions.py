"""Decide which nodes receive the routes of a service that publishes no ports.

A node receives them only if it runs a task on one of the service's networks.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.dispatcher.reach import ReachTable, serialize_deletion
from swarm.manager.core.reverse_index import ReverseIndex
from swarm.manager.core.store.address_index import addresses_held_by


@dataclass(slots=True)
class _Subscriber:
    networks_by_task: ReverseIndex[str] = field(default_factory=ReverseIndex[str])
    sent_service_ids: set[str] = field(default_factory=set[str])
    # The agent's copy of these services may be missing, outdated or no longer needed.
    stale_service_ids: dict[str, None] = field(default_factory=dict[str, None])


class Subscriptions:
    """Tracks each connected node's networks and which services its agent has received."""

    def __init__(self) -> None:
        self._subscriber_by_node: dict[str, _Subscriber] = {}
        # Each node's networks as of the last message sent to its agent.
        self._networks_by_node = ReverseIndex[str]()

    def reset_node(self, node_id: str, tasks: Iterable[api.Task] = ()) -> None:
        """Forget what a node's agent has received, and subscribe it to the networks of `tasks`."""
        self._subscriber_by_node.pop(node_id, None)
        self._networks_by_node.remove_id(node_id)
        for task in tasks:
            if task.addresses:
                self.track_task(node_id, task.id, task)

    def track_task(self, node_id: str, task_id: str, task: api.Task | None) -> bool:
        """Record a changed or deleted task. Return True if its node joined or left a network."""
        networks = self._subscriber_by_node.setdefault(node_id, _Subscriber()).networks_by_task
        before = len(networks.ids_by_value)
        if addresses := addresses_held_by(task):
            networks.set_values(task_id, (address.network_id for address in addresses))
        else:
            networks.remove_id(task_id)
        return len(networks.ids_by_value) != before

    def mark_changed(self, service_id: str, network_id: str) -> Collection[str]:
        """Queue a service update for all nodes on the given network, and return the node ids."""
        node_ids = self._networks_by_node.ids_with(network_id)
        for node_id in node_ids:
            self._subscriber_by_node[node_id].stale_service_ids[service_id] = None
        return node_ids

    def pop_unsent(self, node_id: str, table: ReachTable) -> bytes:
        """Return the serialized service updates that haven't been sent to the node yet."""
        subscriber = self._subscriber_by_node.get(node_id)
        if subscriber is None:
            return b""
        stale, subscriber.stale_service_ids = subscriber.stale_service_ids, {}
        networks = subscriber.networks_by_task.ids_by_value.keys()
        joined_or_left = networks ^ set(self._networks_by_node.values_by_id.get(node_id, ()))
        for network_id in sorted(joined_or_left):
            stale |= dict.fromkeys(table.members.ids_with(network_id))
        if joined_or_left:
            self._networks_by_node.set_values(node_id, networks)
        entries: list[bytes] = []
        for service_id in stale:
            entry = table.private.get(service_id)
            if entry and not networks.isdisjoint(table.members.values_by_id[service_id]):
                subscriber.sent_service_ids.add(service_id)
                entries.append(entry)
            elif service_id in subscriber.sent_service_ids:
                subscriber.sent_service_ids.remove(service_id)
                if not table.is_public(service_id):
                    entries.append(serialize_deletion(api.TABLE_SERVICE, service_id))
        return b"".join(entries)
