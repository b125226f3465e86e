"""Track which connected nodes hold anonymous volumes of which services."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from swarm import api


@dataclass(slots=True)
class SlotVolumes:
    """Finds the nodes whose anonymous volumes must be deleted when a service is removed."""

    _service_ids: dict[str, frozenset[str]] = field(default_factory=dict[str, "frozenset[str]"])
    _node_ids: dict[str, dict[str, None]] = field(default_factory=dict[str, "dict[str, None]"])

    def follow_node(self, node: api.Node) -> None:
        """Update the index from the volumes that a node reports."""
        now = frozenset(v.service_id for v in node.description.volumes if v.service_id)
        if now != self._service_ids.get(node.id, frozenset()):
            self.forget_node(node.id)
            self._service_ids[node.id] = now
            for service_id in now:
                self._node_ids.setdefault(service_id, {})[node.id] = None

    def forget_node(self, node_id: str) -> None:
        for service_id in self._service_ids.pop(node_id, ()):
            nodes = self._node_ids[service_id]
            del nodes[node_id]
            if not nodes:
                del self._node_ids[service_id]

    def nodes_with(self, service_id: str) -> Collection[str]:
        """Return the ids of the nodes that hold anonymous volumes of the service."""
        return self._node_ids.get(service_id, {}).keys()
