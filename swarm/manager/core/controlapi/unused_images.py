"""Answer a node that is short of disk space, and say which images it may delete.

See docs/design/nodes.md.
"""

from collections.abc import Iterable

from swarm import api
from swarm.manager.core.controlapi import images
from swarm.manager.core.orchestrator.image_placement import serves_images
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import deletion_of
from swarm.model.images.reference import image_key
from swarm.model.stacks.stacks import stack_of
from swarm.model.units import NS_PER_SECOND

# A user who has just built or pulled an image gets this long to name it or to run it.
NEW_IMAGE_NS = 60 * NS_PER_SECOND


def release(
    view: View, node_id: str, keys: Iterable[str], now_ns: int
) -> tuple[api.Transaction, api.ReleaseImagesResponse]:
    """Return the transaction that removes images from the cluster, and the answer to the node.

    A node may delete its copy of an unneeded image if other nodes keep the image. If the node is a
    keeper itself, the whole image is removed, unless a user has named it.
    """
    transaction, answer = api.Transaction(who=f"node {node_id}"), api.ReleaseImagesResponse()
    for key in dict.fromkeys(keys):
        image = view.image(key)
        if images.is_needed(view, key):
            continue
        answer.unneeded.append(key)
        if image is None:
            continue
        if node_id in image.keeper_node_ids:
            if _is_named_by_user(image) or now_ns < image.meta.created_at_ns + NEW_IMAGE_NS:
                continue
            transaction.changes.append(deletion_of(api.TABLE_IMAGE, key, image.meta.version))
        elif not _is_stored_by_keepers(view, image):
            continue
        answer.spare.add(id=key, names=image.names)
    return transaction, answer


def describe_item(view: View, item: api.DiskItem) -> None:
    """Add to a measured image what only the managers know: its name, and who needs it."""
    image = view.image(item.id)
    revisions = list(images.revisions_needing(view, item.id))
    if item.name:
        revisions += images.revisions_needing(view, image_key(item.name))
    if image is not None:
        # An older version has lost its name to the newest, but a service's revision still has it.
        names = [*image.names, *(row.spec.task.container.image for row in revisions), ""]
        item.name, item.config_digest = names[0], image.config_digest
    stacks = {stack_of(row.spec.annotations.labels) for row in revisions}
    item.stacks[:] = sorted({*item.stacks, *stacks} - {""})
    item.in_use |= bool(revisions)


def _is_named_by_user(image: api.Image) -> bool:
    """Return True if the image has a name under which no registry has it."""
    return any(name not in image.registry_digests for name in image.names)


def _is_stored_by_keepers(view: View, image: api.Image) -> bool:
    keepers = [view.node(node_id) for node_id in image.keeper_node_ids]
    return bool(keepers) and all(
        node is not None and serves_images(node) and image.id in node.description.images.digests
        for node in keepers
    )
