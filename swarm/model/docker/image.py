"""Convert images to Docker's JSON format."""

from __future__ import annotations

import json
from typing import Any

from swarm import api


def size_of(image: api.Image) -> int:
    """Return the number of bytes that the image occupies on a node's disk."""
    return sum(blob.size_bytes for blob in image.blobs)


def image_to_json(image: api.Image, config: bytes) -> dict[str, Any]:
    """Describe an image as Docker's `GET /images/{name}/json` does.

    `config` is the image's configuration, or empty if no node could provide it.
    """
    own: dict[str, Any] = json.loads(config) if config else {}
    root: dict[str, Any] = own.get("rootfs") or {}
    settings: dict[str, Any] = own.get("config") or {}
    layers: list[str] = root.get("diff_ids") or []
    repositories = dict.fromkeys(name.rpartition(":")[0] for name in image.names)
    return {
        "Id": image.config_digest,
        "RepoTags": list(image.names),
        "RepoDigests": [f"{repository}@{image.id}" for repository in repositories],
        "Created": own.get("created", ""),
        "Architecture": image.architecture,
        "Os": image.os,
        "Size": size_of(image),
        # Drop null fields from the image's configuration, so that templates see empty values.
        "Config": {key: value for key, value in settings.items() if value is not None},
        "RootFS": {"Type": "layers", "Layers": layers},
        "Descriptor": {"digest": image.id},
        "Nodes": list(image.keeper_node_ids),
    }
