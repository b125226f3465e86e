"""The /images endpoints, and /distribution, which clients query before creating a service."""

from __future__ import annotations

from itertools import groupby
from typing import Any

from swarm import api
from swarm.cli.image.group import FILTERS, filter_images, image_json
from swarm.engine_api.protocol import Request, Route
from swarm.model.docker.image import size_of
from swarm.model.docker.json_values import Json, map_to_json
from swarm.model.units import NS_PER_SECOND

_MANIFEST = "application/vnd.oci.image.manifest.v1+json"


def _list_images(request: Request) -> list[Json]:
    filters = request.get_filters(FILTERS)
    images = request.client.images.list()
    named = groupby(filter_images(images, filters), key=lambda pair: pair[0].id)
    return [_to_summary([*pairs]) for _, pairs in named]


def _to_summary(pairs: list[tuple[api.Image, str]]) -> Json:
    """Return an image's summary for `GET /images/json`, listing only the given names."""
    image, names = pairs[0][0], [name for _, name in pairs if name]
    return {
        "Id": image.config_digest,
        "ParentId": "",
        "RepoTags": names,
        "RepoDigests": [f"{name.rpartition(':')[0]}@{image.id}" for name in names],
        "Created": image.created_at_ns // NS_PER_SECOND,
        "Size": size_of(image),
        "SharedSize": -1,
        "Containers": -1,
        "Labels": map_to_json(image.labels) or None,
    }


def _inspect_image(request: Request) -> Any:
    return image_json(request.client, request.path["id"])


def _inspect_distribution(request: Request) -> Json:
    """Return the digest and platform of an image that is stored in the cluster.

    Other images get a 404, and Docker's client warns that it couldn't record the digest.
    """
    image = request.client.images.get(request.path["id"]).image
    return {
        "Descriptor": {"mediaType": _MANIFEST, "digest": image.id, "size": size_of(image)},
        "Platforms": [{"architecture": image.architecture, "os": image.os}],
    }


ROUTES = (
    Route("GET", "/images/json", _list_images),
    Route("GET", "/images/{id:.+}/json", _inspect_image),
    Route("GET", "/distribution/{id:.+}/json", _inspect_distribution),
)
