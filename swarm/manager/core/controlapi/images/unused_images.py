"""Answer a node that is short of disk space, and say which images it may delete.

See docs/design/images.md.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.orchestrator.image_placement import serves_images
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import deletion_of
from swarm.model.images.reference import image_key
from swarm.model.limits import TAGS_KEPT
from swarm.model.stacks.project_files import stack_of_files_image
from swarm.model.stacks.stacks import stack_of
from swarm.model.units import NS_PER_HOUR, NS_PER_SECOND

# A user who has just built or pulled an image gets this long to name it or to run it.
NEW_IMAGE_NS = 60 * NS_PER_SECOND
# More numbered names stay, because "app-1" and "app-2" may be different programs.
NAMES_KEPT = 5
# This matches a number or a commit's hash.
_VERSION = re.compile(r"[0-9a-f]{7,}|[0-9]+")
# The node asks again if it needs more room, so that no more images are lost than necessary.
_NAMED_REMOVALS_MAX = 5


@dataclass(frozen=True, slots=True)
class _Rule:
    """Says which names count as versions of one thing, and how many of them stay."""

    kept: int
    # This maps an image, a repository and a tag to a series, and to the version in that series.
    place: Callable[[api.Image, str, str], tuple[tuple[str, ...], str]]


# A node tries the later rules only if a new image doesn't fit, and the earlier ones find nothing.
_RULES = (
    # "app:41" and "app:42" are versions, but "app:web" and "app:stable" aren't.
    _Rule(TAGS_KEPT, lambda image, name, tag: ((name, _VERSION.sub("#", tag)), image.id)),
    # Tags may also be named after branches.
    _Rule(TAGS_KEPT, lambda image, name, _: ((name,), image.id)),
    # "shop-41" and "shop-42" must be one user's, so that a deployer can't outdate others' images.
    _Rule(NAMES_KEPT, lambda image, name, _: ((image.user_id, _VERSION.sub("#", name)), name)),
)


def release(
    view: View, node_id: str, keys: Iterable[str], now_ns: int, *, is_urgent: bool = False
) -> tuple[api.Transaction, api.ReleaseImagesResponse]:
    """Return the transaction that removes images from the cluster, and the answer to the node.

    A node may delete its copy of an unneeded image if other nodes keep the image. If the node is a
    keeper itself, the whole image is removed, unless a user has named it and it isn't outdated.
    """
    transaction, answer = api.Transaction(who=f"node {node_id}"), api.ReleaseImagesResponse()
    image_by_key = {key: view.image(key) for key in keys}
    answer.unneeded.extend(key for key in image_by_key if not images.is_needed(view, key))
    unneeded = list(filter(None, map(image_by_key.get, answer.unneeded)))
    kept_ids = {image.id for image in unneeded if node_id in image.keeper_node_ids}
    held = list(filter(None, image_by_key.values()))
    outdated_ids = _choose_outdated(held, kept_ids, now_ns, is_urgent)
    for image in unneeded:
        if image.id in kept_ids:
            # A deployment sends its files, and may then build for a long time.
            has_files = any(map(stack_of_files_image, image.names))
            grace_ns = NS_PER_HOUR if has_files else NEW_IMAGE_NS
            is_new = now_ns < image.meta.created_at_ns + grace_ns
            if image.id not in outdated_ids and (is_new or _list_user_names(image)):
                continue
            transaction.changes.append(deletion_of(api.TABLE_IMAGE, image.id, image.meta.version))
        elif not _is_stored_by_keepers(view, image):
            continue
        answer.spare.add(id=image.id, names=image.names)
    return transaction, answer


def _choose_outdated(
    held: Sequence[api.Image], unneeded_ids: Collection[str], now_ns: int, is_urgent: bool
) -> list[str]:
    """Return the ids of a few unneeded images that newer ones have replaced, oldest first."""
    for rule in _RULES if is_urgent else _RULES[:1]:
        found = [
            image.id
            for image in _find_replaced(held, rule)
            if image.id in unneeded_ids and not _may_have_new_tag(image, now_ns)
        ]
        if found:
            return found[::-1][:_NAMED_REMOVALS_MAX]
    return []


def _find_replaced(held: Sequence[api.Image], rule: _Rule) -> Iterator[api.Image]:
    """Yield the images that have enough newer versions under all their names, newest first."""
    newer_by_series = defaultdict[tuple[str, ...], set[str]](set)
    for image in sorted(held, key=lambda one: -one.meta.created_at_ns):
        places = [rule.place(image, *name.rsplit(":", 1)) for name in _list_user_names(image)]
        if places and all(len(newer_by_series[series]) >= rule.kept for series, _ in places):
            yield image
        for series, version in places:
            newer_by_series[series].add(version)


def _may_have_new_tag(image: api.Image, now_ns: int) -> bool:
    """Return True if an old image has just changed. A user may have tagged it for a deployment."""
    since_ns = max(image.meta.created_at_ns + NS_PER_HOUR, now_ns - NS_PER_HOUR)
    return image.meta.updated_at_ns > since_ns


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


def _list_user_names(image: api.Image) -> list[str]:
    """Return the image's names, except those that a pull or a deployment would bring back."""
    names = (name for name in image.names if name not in image.registry_digests)
    return [name for name in names if not stack_of_files_image(name)]


def _is_stored_by_keepers(view: View, image: api.Image) -> bool:
    keepers = [view.node(node_id) for node_id in image.keeper_node_ids]
    return bool(keepers) and all(
        node is not None and serves_images(node) and image.id in node.description.images.digests
        for node in keepers
    )
