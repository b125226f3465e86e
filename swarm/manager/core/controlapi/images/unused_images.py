"""Answer a node that is short of disk space, and say which images it may delete.

See docs/design/images.md.
"""

from collections.abc import Iterable
from itertools import islice

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.orchestrator.images.image_placement import serves_images
from swarm.manager.core.orchestrator.images.replaced_images import can_return, is_expendable
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import deletion_of
from swarm.model.images.reference import image_key
from swarm.model.stacks.project_files import stack_of_files_image
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import name_all, truncate_id
from swarm.model.time.durations import NS_PER_HOUR, NS_PER_SECOND

# A user who has just pulled an image gets this long to name it or to run it.
NEW_IMAGE_NS = 60 * NS_PER_SECOND
# The node asks again if it needs more room, so that no more images are lost than necessary.
_REMOVALS_MAX = 5
_SUGGESTIONS_MAX = 5


def release(
    view: View, node_id: str, keys: Iterable[str], now_ns: int
) -> tuple[api.Transaction, api.ReleaseImagesResponse]:
    """Return the transaction that removes images from the cluster, and the answer to the node.

    A node may delete its copy of an unneeded image if other nodes keep the image. If the node is a
    keeper itself, the whole image is removed, but only if that loses nothing.
    """
    transaction, answer = api.Transaction(who=f"node {node_id}"), api.ReleaseImagesResponse()
    image_by_key = {key: view.image(key) for key in keys}
    answer.unneeded.extend(key for key in image_by_key if not images.is_needed(view, key))
    found = filter(None, map(image_by_key.get, answer.unneeded))
    unneeded = sorted(found, key=lambda one: one.meta.created_at_ns)
    kept = [one for one in unneeded if node_id in one.keeper_node_ids]
    replaced = [one.id for one in kept if one.is_replaced and not can_return(one)]
    returning = (one.id for one in kept if can_return(one) and not _is_new(one, now_ns))
    removed_ids = {*replaced[:_REMOVALS_MAX], *returning}
    for image in unneeded:
        if node_id in image.keeper_node_ids:
            if image.id not in removed_ids:
                continue
            transaction.changes.append(deletion_of(api.TABLE_IMAGE, image.id, image.meta.version))
        elif not _is_stored_by_keepers(view, image):
            continue
        answer.spare.add(id=image.id, names=image.names)
    return transaction, answer


def _is_new(image: api.Image, now_ns: int) -> bool:
    # A deployment sends its files, and may then build for a long time.
    grace_ns = NS_PER_HOUR if any(map(stack_of_files_image, image.names)) else NEW_IMAGE_NS
    return now_ns < image.meta.created_at_ns + grace_ns


def suggest_removals(view: View, node_id: str) -> str:
    """Return sentences about the node's largest unused images that no cleanup removes, or ""."""
    kept = filter(None, map(view.image, view.images_kept_by(node_id)))
    by_size = sorted(kept, key=lambda one: (-sum(blob.size_bytes for blob in one.blobs), one.id))
    unused = (one for one in by_size if not (is_expendable(one) or images.is_needed(view, one.id)))
    names = [next(iter(one.names), truncate_id(one.id)) for one in islice(unused, _SUGGESTIONS_MAX)]
    if not names:
        return ""
    return (
        f" No service uses {name_all('image', names)}, but there may be no other "
        "copy. Remove what you don't need with `swarmctl image rm`."
    )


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


def _is_stored_by_keepers(view: View, image: api.Image) -> bool:
    keepers = [view.node(node_id) for node_id in image.keeper_node_ids]
    return bool(keepers) and all(
        node is not None and serves_images(node) and image.id in node.description.images.digests
        for node in keepers
    )
