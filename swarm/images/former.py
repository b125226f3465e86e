"""Keeps a node's named images when it leaves its cluster, so that its next cluster can use them.

Only managers store names, so the layout's index has a copy of them for each cluster image.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress

from swarm import api
from swarm.images.description import describe_image
from swarm.images.layout import (
    FORMER,
    MALFORMED,
    NAME,
    Descriptor,
    ImageDamaged,
    Layout,
    is_former,
    is_pinned,
)

# This annotation of a cluster image is JSON. It maps each name to its digest in a registry, or "".
_NAMES = "swarm.names"


def record_names(layout: Layout, images: Iterable[api.Image]) -> None:
    """Record the names of cluster images. They replace equal names from a former cluster."""
    names_by_id = {
        image.id: {name: image.registry_digests.get(name, "") for name in image.names}
        for image in images
    }
    before = layout.read_index()
    after: list[Descriptor] = []
    for entry in before:
        names = names_by_id.get(entry["digest"])
        if names is not None and is_pinned(entry):
            annotations = {**entry["annotations"], _NAMES: json.dumps(names)}
            after.append({**entry, "annotations": annotations})
        elif not (names and is_former(entry) and entry["annotations"][NAME] in names):
            after.append(entry)
    if after != before:
        layout.write_index(after)


def leave_cluster(layout: Layout) -> bool:
    """Turn named cluster images into former ones, and delete the rest. Return True if any stay."""
    entry_by_name: dict[str, Descriptor] = {}
    for entry in layout.read_index():
        if is_former(entry):
            entry_by_name.setdefault(entry["annotations"][NAME], entry)
        for name, digest in json.loads(entry.get("annotations", {}).get(_NAMES, "{}")).items():
            entry_by_name[name] = {**entry, "annotations": {NAME: name, FORMER: digest}}
    if entry_by_name:
        layout.keep_only(list(entry_by_name.values()))
    return bool(entry_by_name)


def list_former(layout: Layout) -> list[api.Image]:
    """Return the images from former clusters, except damaged ones. This call blocks."""
    image_by_id: dict[str, api.Image] = {}
    for entry in filter(is_former, layout.read_index()):
        with suppress(ImageDamaged, *MALFORMED):
            image = image_by_id.get(entry["digest"]) or describe_image(layout, entry, ())
            image_by_id[image.id] = image
            name, digest = entry["annotations"][NAME], entry["annotations"][FORMER]
            image.names.append(name)
            if digest:
                image.registry_digests[name] = digest
    return list(image_by_id.values())
