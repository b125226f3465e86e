"""Media types and platforms in image manifests (OCI image specification, Docker schema 2)."""

from collections.abc import Iterable, Mapping
from typing import Any

from swarm import api

MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
MANIFEST_TYPES = (MANIFEST_TYPE, "application/vnd.docker.distribution.manifest.v2+json")
INDEX_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
)
CONFIG_TYPE = "application/vnd.oci.image.config.v1+json"
CONFIG_TYPES = (CONFIG_TYPE, "application/vnd.docker.container.image.v1+json")


def media_type_of(manifest: Mapping[str, Any]) -> str:
    """Return the media type of a manifest or index. If `mediaType` is missing, assume OCI."""
    implied = INDEX_TYPES[0] if "manifests" in manifest else MANIFEST_TYPE
    return str(manifest.get("mediaType") or implied)


def platforms_of(entries: Iterable[Mapping[str, Any]]) -> list[api.Platform]:
    """Return the distinct platforms of image configurations, or of an index's `platform` objects.

    Build attestations are left out. Their platform is "unknown".
    """
    pairs = [(str(one.get("os", "")), str(one.get("architecture", ""))) for one in entries]
    return [
        api.Platform(os=os, architecture=architecture)
        for os, architecture in dict.fromkeys(pairs)
        if os not in ("", "unknown")
    ]
