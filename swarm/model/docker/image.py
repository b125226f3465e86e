"""Convert images to Docker's JSON format."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

from swarm import api
from swarm.model.time.durations import NS_PER_SECOND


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


def history_to_json(found: api.GetImageResponse) -> list[dict[str, Any]]:
    """List an image's build steps as Docker's `GET /images/{name}/history` does, newest first."""
    own: dict[str, Any] = json.loads(found.config) if found.config else {}
    steps: list[dict[str, Any]] = own.get("history") or [{} for _ in found.layer_bytes]
    sizes = iter(found.layer_bytes)
    shown: list[dict[str, Any]] = [
        {
            "Id": "<missing>",
            "Created": created_ns(step) // NS_PER_SECOND,
            "CreatedBy": step.get("created_by", ""),
            "Tags": None,
            "Size": 0 if step.get("empty_layer") else next(sizes, 0),
            "Comment": step.get("comment", ""),
        }
        for step in steps
    ]
    if shown:
        shown[-1] |= {"Id": found.image.config_digest, "Tags": list(found.image.names) or None}
    return shown[::-1]


def created_ns(config: dict[str, Any]) -> int:
    """Return the creation time of an image or a build step in Unix nanoseconds, or 0 if invalid."""
    try:
        return int(datetime.fromisoformat(str(config.get("created"))).timestamp() * 1e9)
    except (ValueError, OverflowError):
        return 0
