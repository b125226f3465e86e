"""Track which nodes hold which volumes, based on node reports and task mounts."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Any, TypeVar

from swarm import api

SlotOfService = tuple[str, int]

_Key = TypeVar("_Key")
_Member = TypeVar("_Member")


_ANONYMOUS = re.compile(r"[0-9a-f]{64}")


def short_volume_name(name: str) -> str:
    """Shorten the name to 12 characters if the volume is anonymous."""
    return name[:12] if _ANONYMOUS.fullmatch(name) else name


def volumes_in_use(node: api.Node) -> set[str]:
    """Return the names of the node's volumes, except those that a user has abandoned."""
    return {volume.name for volume in node.description.volumes} - set(node.abandoned_volumes)


class VolumeIndex:
    """An index of which nodes hold a volume, by volume name or by the replica that owns it.

    Nodes take a while to report a new volume. Until then, its location is inferred from the tasks
    that mount it.
    """

    def __init__(self) -> None:
        # The last indexed version of each node.
        self._node_by_id: dict[str, api.Node] = {}
        # Maps a volume name to the ids of the nodes that report it.
        self._reported: dict[str, dict[str, None]] = {}
        # The names of each replica's anonymous volumes, grouped by node.
        self._of_slot: dict[SlotOfService, dict[str, list[str]]] = {}
        # Maps a volume name to the number of tasks that mount it, per (node id, service id).
        self._mounted: dict[str, dict[tuple[str, str], int]] = {}

    def put_node(self, node: api.Node) -> None:
        """Index the volumes of a new or changed node."""
        old = self._node_by_id.get(node.id, api.Node())
        self._node_by_id[node.id] = node
        if (
            old.description.volumes == node.description.volumes
            and old.abandoned_volumes == node.abandoned_volumes
        ):
            return
        self._forget_reported(old)
        in_use = volumes_in_use(node)
        for volume in node.description.volumes:
            if volume.name not in in_use:
                continue
            self._reported.setdefault(volume.name, {})[node.id] = None
            if volume.service_id:
                nodes = self._of_slot.setdefault((volume.service_id, volume.slot), {})
                nodes.setdefault(node.id, []).append(volume.name)

    def remove_node(self, node_id: str) -> None:
        self._forget_reported(self._node_by_id.pop(node_id, api.Node()))

    def _forget_reported(self, node: api.Node) -> None:
        for volume in node.description.volumes:
            _discard_member(self._reported, volume.name, node.id)
            _discard_member(self._of_slot, (volume.service_id, volume.slot), node.id)

    def count_mounts(self, node_id: str, service_id: str, names: Iterable[str], by: int) -> None:
        """Adjust the mount counts when a task is added to a node (by=1) or removed (by=-1)."""
        for name in names:
            users = self._mounted.setdefault(name, {})
            count = users.get((node_id, service_id), 0) + by
            if count:
                users[node_id, service_id] = count
            else:
                _discard_member(self._mounted, name, (node_id, service_id))

    def nodes_with(self, name: str, service_id: str) -> set[str]:
        """Return the ids of the nodes that hold the named volume.

        A node that hasn't reported the volume yet counts only if another service mounts it there.
        This lets the replicas of a new service spread across nodes.
        """
        mounted = self._mounted.get(name, ())
        others = {node_id for node_id, user in mounted if user != service_id}
        return others | self._reported.get(name, {}).keys()

    def is_reported(self, name: str, node_id: str) -> bool:
        return node_id in self._reported.get(name, ())

    def nodes_of_slot(self, slot: SlotOfService) -> Collection[str]:
        """Return the nodes that hold anonymous volumes belonging to the replica."""
        return self._of_slot.get(slot, {}).keys()

    def names_of_slot(self, slot: SlotOfService, node_id: str) -> list[str]:
        """Return the names of the replica's anonymous volumes on the node."""
        return self._of_slot.get(slot, {}).get(node_id, [])


def _discard_member(groups: dict[_Key, dict[_Member, Any]], key: _Key, member: _Member) -> None:
    group = groups.get(key)
    if group is not None and member in group:
        del group[member]
        if not group:
            del groups[key]
