"""Choose the nodes that store a replica of each image, so that it survives a node failure.

A node keeps its replicas as long as it is ready. New replicas go to nodes that already have the
image, and are otherwise spread by rendezvous hashing. A new image also makes replaced dangling
ones expire, or daily releases would pile up in the store and its backups (docs/design/images.md).

The images of other registries have no row, so `pulled_images` records their keepers with a service.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping
from itertools import chain, islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.orchestrator.images.replaced_images import is_expendable
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import Draft, StoreChange, StoreObject, View
from swarm.manager.core.store.kinds import (
    by_dangling,
    by_held_image,
    by_image,
    has_unreported_images,
)
from swarm.model.messages import copy_with
from swarm.model.nodes.conditions import is_blocked
from swarm.model.time.durations import NS_PER_HOUR

COPIES = 2
# Ranking this many nodes for an image takes less than a millisecond.
_CANDIDATES_MAX = 200
# This counts from the image's arrival, because each reboot of a keeper may update its row.
DANGLING_KEPT_NS = 30 * 24 * NS_PER_HOUR
# A user has this long to name an old image again after a new build has taken its name.
_UNCHANGED_NS = 24 * NS_PER_HOUR
# Each removal is announced to all nodes. The remaining images go with the next new ones.
_EXPIRIES_PER_PASS = 20


class ImagePlacement(Controller):
    """Assigns image replicas to nodes, revisiting only the images affected by a change."""

    def __init__(self, quarantine: Quarantine) -> None:
        self._quarantine = quarantine
        self._dirty: dict[str, None] = {}
        # The ids of images with too few replicas, because the cluster has too few nodes.
        self._under_replicated: dict[str, None] = {}
        self._has_new_image = False

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._dirty else None

    def start(self, view: View) -> None:
        self._dirty = {image.id: None for image in view.images()}
        for image in view.images():
            self._quarantine.retry_marked(image)

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        row = change.row
        if isinstance(row, api.Image):
            self._under_replicated.pop(row.id, None)
            self._dirty[row.id] = None
            self._has_new_image |= change.old is None
        elif isinstance(row, api.Node) and serves_images(change.old) != serves_images(change.new):
            self._dirty.update(dict.fromkeys(view.images_kept_by(row.id)))
            self._dirty.update(self._under_replicated)

    def retry_row(self, row: StoreObject, _view: View) -> None:
        if isinstance(row, api.Image):
            self._dirty[row.id] = None

    def run_pass(self, ctx: PassContext) -> None:
        for image_id in self._dirty:
            if not self._quarantine.contains(api.TABLE_IMAGE, image_id):
                with self._quarantine.guard(api.TABLE_IMAGE, image_id):
                    self._place_image(ctx.draft, image_id)
        self._dirty.clear()
        if self._has_new_image:
            self._has_new_image = False
            for image in list(islice(_find_expired(ctx.draft, ctx.now_ns), _EXPIRIES_PER_PASS)):
                ctx.draft.delete(api.TABLE_IMAGE, image.id)

    def _place_image(self, draft: Draft, image_id: str) -> None:
        image = draft.image(image_id)
        if image is None:
            return
        node_ids = choose_nodes(image, _find_candidates(draft, image))
        if len(node_ids) < COPIES:
            self._under_replicated[image_id] = None
        if node_ids and node_ids != list(image.keeper_node_ids):
            changed = copy_with(image)
            changed.keeper_node_ids[:] = node_ids
            draft.replace(changed)


def _find_expired(view: View, now_ns: int) -> Iterator[api.Image]:
    """Yield the old, expendable images without a name that are in no service's history."""
    for image in view.find(api.Image, by_dangling, True):
        meta = image.meta
        kept_until_ns = max(
            meta.created_at_ns + DANGLING_KEPT_NS, meta.updated_at_ns + _UNCHANGED_NS
        )
        is_old = kept_until_ns < now_ns and is_expendable(image)
        if is_old and not view.find(api.ServiceRevision, by_image, image.id):
            yield image


def _find_candidates(view: View, image: api.Image) -> dict[str, api.Node]:
    """Return the nodes that keep the image, and samples of the others if it needs more."""
    nodes = [n for n in map(view.node, image.keeper_node_ids) if n and serves_images(n)]
    if len(nodes) < COPIES:
        holders = view.find(api.Node, by_held_image, image.id)
        for others in (holders, rotate_nodes(view.nodes(), image.id)):
            nodes += islice(filter(serves_images, others), _CANDIDATES_MAX)
    return {node.id: node for node in nodes}


def rotate_nodes(nodes: Collection[api.Node], seed: str) -> Iterator[api.Node]:
    """Yield all nodes, starting at a position that the seed decides."""
    start = int.from_bytes(hashlib.sha256(seed.encode()).digest()) % (len(nodes) or 1)
    return chain(islice(nodes, start, None), islice(nodes, start))


def choose_nodes(image: api.Image, nodes: Mapping[str, api.Node]) -> list[str]:
    """Return the ids of the nodes that should store the image, in order of preference."""
    kept = [node_id for node_id in image.keeper_node_ids if node_id in nodes][:COPIES]

    def preference(node: api.Node) -> tuple[bool, bool, bytes]:
        has_it = image.id in node.description.images.digests
        spread = hashlib.sha256(f"{image.id} {node.id}".encode()).digest()
        return not has_it, is_blocked(node), spread

    others = sorted((node for node in nodes.values() if node.id not in kept), key=preference)
    return [*kept, *(node.id for node in others)][:COPIES]


def find_holders(view: View, image: api.Image) -> Iterator[api.Node]:
    """Yield the nodes that serve the image. A keeper counts if it can't report all its images."""
    keepers = filter(has_unreported_images, filter(None, map(view.node, image.keeper_node_ids)))
    return filter(serves_images, chain(keepers, view.find(api.Node, by_held_image, image.id)))


def serves_images(row: object) -> bool:
    """Return True if the object is a node that serves images, or will after its restart."""
    return (
        isinstance(row, api.Node)
        and row.status.state in (api.NODE_STATE_READY, api.NODE_STATE_RESTARTING)
        and bool(row.description.images.address)
    )
