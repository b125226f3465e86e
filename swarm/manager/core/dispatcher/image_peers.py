"""From which nodes a node takes an image: those that have it, and those that take it just now.

Who takes it is what was asked of this manager a moment ago; it is not stored. So those that begin
together hear of each other, and need the node that had it first only once.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from swarm import api
from swarm.manager.core.store import Store

DOWNLOAD_WINDOW_S = 30.0
PEERS_MAX = 24
# Of so many it is seen whether they are up: thousands may take an image at once, and each asks.
_CANDIDATES_MAX = 4 * PEERS_MAX


class ImagePeers:
    """Deterministic with `now`, monotonic seconds."""

    def __init__(self) -> None:
        # The latest to ask is the last.
        self._downloaders: dict[str, dict[str, float]] = {}
        # Of the images that are being taken: which nodes had them at this revision of the store.
        self._holders: dict[str, dict[str, None]] = {}
        self._store_version = 0

    def find_peers(
        self, image: api.Image, node_id: str, store: Store, now: float
    ) -> list[api.ImagePeerAddress]:
        """A node takes it: whom to ask. Each gets others in another order."""
        self._forget_old(now)
        taking = self._downloaders.setdefault(image.id, {})
        taking.pop(node_id, None)
        others = [other for other in self._nodes_with(image.id, store) | taking if other != node_id]
        taking[node_id] = now
        peers: list[api.ImagePeerAddress] = []
        for other in _sample_nodes(others, node_id):
            node = store.node(other)
            if node is not None and _serves_images(node):
                address = node.description.images.address
                peers.append(api.ImagePeerAddress(node_id=other, address=address))
        return peers[:PEERS_MAX]

    def _forget_old(self, now: float) -> None:
        for digest, taking in list(self._downloaders.items()):
            while taking and now - next(iter(taking.values())) > DOWNLOAD_WINDOW_S:
                del taking[next(iter(taking))]
            if not taking:
                del self._downloaders[digest]
                self._holders.pop(digest, None)

    def _nodes_with(self, digest: str, store: Store) -> dict[str, None]:
        """Looks at all nodes once, and then at those that change."""
        changes = store.changes_since(self._store_version)
        self._store_version = store.store_version
        if changes is None:
            self._holders.clear()
        for change in changes or ():
            row = change.new if change.new is not None else change.old
            if isinstance(row, api.Node):
                for wanted, nodes in self._holders.items():
                    nodes.pop(row.id, None)
                    if change.new is not None and wanted in row.description.images.digests:
                        nodes[row.id] = None
        if digest not in self._holders:
            self._holders[digest] = {
                node.id: None for node in store.nodes() if digest in node.description.images.digests
            }
        return self._holders[digest]


def _serves_images(node: api.Node) -> bool:
    return node.status.state == api.NODE_STATE_READY and bool(node.description.images.address)


def _sample_nodes(nodes: Sequence[str], asker: str) -> list[str]:
    """Of very many those that chance gives, which is another one for each asker: so all are a few
    steps from each other."""
    if len(nodes) > _CANDIDATES_MAX:
        drawn = (_hash_pair(asker, str(number)) for number in range(_CANDIDATES_MAX))
        nodes = [nodes[int.from_bytes(weight[:8], "big") % len(nodes)] for weight in drawn]
    return sorted(dict.fromkeys(nodes), key=lambda node: _hash_pair(asker, node))


def _hash_pair(asker: str, peer: str) -> bytes:
    return hashlib.sha256(f"{asker} {peer}".encode()).digest()
