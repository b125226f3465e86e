"""Find the peers from which a node can download an image.

Peers are nodes that have the image or recently asked this manager for it. Nodes that download at
the same time thus share data, which takes load off the original source.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence
from itertools import chain, islice
from typing import TypeVar

from swarm import api
from swarm.manager.core.datasets.standbys import on_standby
from swarm.manager.core.orchestrator.images.image_placement import serves_images
from swarm.manager.core.orchestrator.images.pulled_images import find_kept, list_live_specs
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import (
    by_held_image,
    by_image,
    by_image_keeper,
    by_involved_node,
    by_unreported_images,
)
from swarm.manager.core.transfers.steps import images_of_dataset
from swarm.model.images.reference import image_key
from swarm.model.services.tasks import is_terminal
from swarm.model.transfers import is_move, is_running

DOWNLOAD_WINDOW_S = 30.0
PEERS_MAX = 24
# Consider at most this many nodes as download peers. Lookups must be cheap, because thousands of
# nodes may request an image at once.
_CANDIDATES_MAX = 4 * PEERS_MAX
# For the same reason, only this many tasks are searched for nodes that have pulled an image.
_TASKS_MAX = 1_000

_Node = TypeVar("_Node", api.Node, str)


class ImagePeers:
    """Tracks which nodes are downloading each image. Times are monotonic seconds."""

    def __init__(self) -> None:
        # Maps each image digest to the nodes that requested it and when, oldest request first.
        self._downloaders: dict[str, dict[str, float]] = {}

    def find_peers(
        self, image: api.Image, node_id: str, view: View, now: float
    ) -> list[api.ImagePeerAddress]:
        """Record that a node is downloading an image, and return peers to download it from."""
        self._forget_old(now)
        downloaders = self._downloaders.setdefault(image.id, {})
        downloaders.pop(node_id, None)
        holders = _sample(list(view.find(api.Node, by_held_image, image.id)), node_id)
        others = {*(node.id for node in holders), *_sample(list(downloaders), node_id)}
        downloaders[node_id] = now
        peers: list[api.ImagePeerAddress] = []
        ranked = sorted(others, key=lambda other: _hash_pair(node_id, other))
        if not any(map(serves_images, holders)):
            # The image may be too old for the nodes' reports. Its keepers most likely have it.
            unsure = _sample(list(view.find(api.Node, by_unreported_images, True)), node_id)
            ranked = [*image.keeper_node_ids, *ranked, *(node.id for node in unsure)]
        for other in dict.fromkeys(ranked):
            node = view.node(other)
            if node is not None and other != node_id and serves_images(node):
                address = node.description.images.address
                peers.append(api.ImagePeerAddress(node_id=other, address=address))
        return peers[:PEERS_MAX]

    def _forget_old(self, now: float) -> None:
        for digest, downloaders in list(self._downloaders.items()):
            while downloaders and now - next(iter(downloaders.values())) > DOWNLOAD_WINDOW_S:
                del downloaders[next(iter(downloaders))]
            if not downloaders:
                del self._downloaders[digest]


def images_for_services(view: View, node_id: str) -> dict[str, str]:
    """Map the images that a node keeps as a keeper or a standby to their secret credentials."""
    found = [
        (spec.task.container.image, view.registry_auth(service.id, spec))
        for service in view.find(api.Service, by_image_keeper, node_id)
        for spec in list_live_specs(view, service)
    ]
    for dataset in on_standby(view, node_id):
        found += images_of_dataset(view, dataset).items()
    # If several services have an image, one with a login comes last and wins.
    return dict(sorted(found))


def may_copy_pulled(view: View, node_id: str, reference: str) -> bool:
    """Return True if the node keeps this image, or should run a task with it.

    A task that will come with a move of its volumes counts too.
    """
    images = images_for_services(view, node_id)
    transfers = view.find(api.Transfer, by_involved_node, node_id)
    moves = (row for row in transfers if is_move(row) and row.to_node_id == node_id)
    moved = (view.get(api.Dataset, row.dataset_id) for row in moves if is_running(row))
    for dataset in filter(None, moved):
        images |= images_of_dataset(view, dataset)
    if image_key(reference) in map(image_key, images):
        return True
    rows = view.find(api.ServiceRevision, by_image, image_key(reference))
    revisions = {(row.service_id, row.revision) for row in rows}
    return any(
        (task.service_id, task.revision) in revisions
        and task.desired_state < api.TASK_STATE_SHUTDOWN
        and not is_terminal(task)
        for task in view.tasks_of_node(node_id)
    )


def find_pull_peers(view: View, node_id: str, reference: str) -> list[api.ImagePeerAddress]:
    """Return the nodes to ask for an image that they may have pulled from its registry.

    Nodes report only the images that they keep, so other nodes are asked too. Without a digest,
    nobody can check a copy, so only managers are asked.
    """
    asker = view.node(node_id) or api.Node()
    manager_ids = [member.node_id for member in view.current_members()]
    candidates = list(manager_ids)
    if "@" in reference:
        rows = view.find(api.ServiceRevision, by_image, image_key(reference))
        services = dict.fromkeys(row.service_id for row in rows)
        tasks = chain.from_iterable(map(view.tasks_of_service, services))
        started = (task.node_id for task in islice(tasks, _TASKS_MAX) if task.running_at_ns)
        existing = filter(None, map(view.service, services))
        keepers = (node_id for service in existing for node_id in service.image_keeper_ids)
        any_ids = (node.id for node in islice(view.nodes(), _CANDIDATES_MAX))
        candidates += [*islice(keepers, _CANDIDATES_MAX), *started, *any_ids]
    peers = (
        api.ImagePeerAddress(
            node_id=node.id,
            address=node.description.images.address,
            is_manager=node.id in manager_ids,
        )
        for node in filter(None, map(view.node, dict.fromkeys(candidates)))
        if node.id != node_id
        and serves_images(node)
        and node.description.platform == asker.description.platform
    )
    return list(islice(peers, PEERS_MAX))


def can_get_pulled(view: View, node_id: str, reference: str, lost_ids: Collection[str]) -> bool:
    """Return True if the node surely gets the image without its registry and the lost nodes."""
    if find_kept(view.node(node_id) or api.Node(), reference) is not None:
        return True
    for peer in find_pull_peers(view, node_id, reference):
        kept = find_kept(view.node(peer.node_id) or api.Node(), reference) or api.KeptImage()
        if peer.node_id not in lost_ids and kept.is_served and (kept.has_proof or peer.is_manager):
            return True
    return False


def _sample(nodes: Sequence[_Node], asker: str) -> Sequence[_Node]:
    """Return a pseudo-random sample of nodes, seeded by the requesting node's id.

    Giving each node different peers lets an image spread through the cluster in a few hops.
    """
    if len(nodes) <= _CANDIDATES_MAX:
        return nodes
    drawn = (_hash_pair(asker, str(number)) for number in range(_CANDIDATES_MAX))
    return [nodes[int.from_bytes(weight[:8], "big") % len(nodes)] for weight in drawn]


def _hash_pair(asker: str, peer: str) -> bytes:
    return hashlib.sha256(f"{asker} {peer}".encode()).digest()
