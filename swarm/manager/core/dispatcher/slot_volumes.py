"""Which connected nodes have anonymous volumes, and of which services."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from swarm import api


@dataclass(slots=True)
class SlotVolumes:
    """An anonymous volume belongs to a slot of a service, and is deleted when the service is."""

    _service_ids: dict[str, frozenset[str]] = field(default_factory=dict[str, "frozenset[str]"])
    _node_ids: dict[str, dict[str, None]] = field(default_factory=dict[str, "dict[str, None]"])

    def follow_node(self, node: api.Node) -> None:
        """Take over what the node reports."""
        now = frozenset(v.service_id for v in node.description.volumes if v.service_id)
        if now != self._service_ids.get(node.id, frozenset()):
            self.forget_node(node.id)
            self._service_ids[node.id] = now
            for service_id in now:
                self._node_ids.setdefault(service_id, {})[node.id] = None

    def forget_node(self, node_id: str) -> None:
        """The node has no session any more."""
        for service_id in self._service_ids.pop(node_id, ()):
            nodes = self._node_ids[service_id]
            del nodes[node_id]
            if not nodes:
                del self._node_ids[service_id]

    def nodes_with(self, service_id: str) -> Collection[str]:
        """Return the nodes that have volumes of the service's slots."""
        return self._node_ids.get(service_id, {}).keys()
