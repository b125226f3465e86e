"""Describes an image of the layout in the form that managers store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarm import api
from swarm.images.layout import Descriptor, Layout
from swarm.images.pieces import list_digest
from swarm.model.docker.image import created_ns
from swarm.model.images.manifests import platforms_of


def describe_image(layout: Layout, descriptor: Descriptor, names: Sequence[str]) -> api.Image:
    stored = layout.read_image(descriptor)
    config = stored.config
    image = api.Image(
        id=descriptor["digest"],
        names=names,
        config_digest=stored.config_digest,
        created_at_ns=created_ns(config),
        architecture=str(config.get("architecture", "")),
        os=str(config.get("os", "")),
        labels=_image_labels(config),
        platforms=platforms_of(
            inner.get("platform", {})
            for inner in layout.read_json(descriptor["digest"]).get("manifests", ())
            if layout.has_blob(inner["digest"])
        ),
    )
    for digest in sorted(layout.reachable_blobs([descriptor])):
        image.blobs.append(
            api.ImageBlob(
                digest=digest,
                size_bytes=layout.blob_path(digest).stat().st_size,
                pieces_digest=list_digest(layout.piece_list(digest)),
            )
        )
    return image


def _image_labels(config: dict[str, Any]) -> dict[str, str]:
    inner: dict[str, Any] = config.get("config") or {}
    labels: dict[str, Any] = inner.get("Labels") or {}
    return {str(key): str(value) for key, value in labels.items()}
