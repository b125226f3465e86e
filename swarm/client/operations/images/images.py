"""List, load and prune the cluster's images."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from typing import IO

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.filters import NO_FILTERS, Filters, NamedImage, Prunable, matcher
from swarm.client.operations.pruning import find_deployer, may_prune_image
from swarm.model.docker.image import image_to_json
from swarm.model.docker.json_values import Json

CHUNK_BYTES = 1 << 20


def find_image(client: Client, reference: str) -> api.GetImageResponse | None:
    """Return an image with its configuration, or None if the cluster doesn't store it."""
    try:
        return client.images.get(reference)
    except NotFoundError:
        return None


def has_image(client: Client, *references: str) -> bool:
    """Return True if the cluster stores an image under one of these names."""
    return any(find_image(client, reference) for reference in references)


def image_json(client: Client, reference: str) -> Json:
    found = client.images.get(reference)
    return image_to_json(found.image, found.config)


def load_lines(client: Client, archive: IO[bytes]) -> Iterator[str]:
    """Load an archive's images into the cluster, and yield Docker's "Loaded image" lines."""
    images = client.images.load(_load_requests(archive)).images
    for loaded in images:
        yield from (f"Loaded image: {name}" for name in loaded.names)
        if not loaded.names:
            yield f"Loaded image ID: {loaded.id}"


def prune_images(
    client: Client, filters: Filters = NO_FILTERS, *, every: bool = False
) -> api.PruneImagesResponse:
    """Remove the unused images that match the filters.

    Tagged images are removed only if `every` is True.
    """
    request = api.PruneImagesRequest(all=every)
    should_prune = matcher(client, "prune", filters)
    deployer = find_deployer(client)
    if filters or deployer is not None:
        request.image_ids.extend(
            row.id
            for row in client.images.list()
            if should_prune(Prunable(row.created_at_ns, row.labels))
            and may_prune_image(deployer, row)
        )
        if not request.image_ids:
            return api.PruneImagesResponse()  # An empty list would mean "all images".
    return client.images.prune(request)


def _load_requests(file: IO[bytes]) -> Iterator[api.LoadImageRequest]:
    yield api.LoadImageRequest(size_bytes=_size_of(file))
    for data in read_chunks(file):
        yield api.LoadImageRequest(data=data)


def _size_of(file: IO[bytes]) -> int:
    """Return the file's size in bytes, or 0 if it is unknown, as for a pipe."""
    try:
        status = os.fstat(file.fileno())
    except OSError:
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def read_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the file's content in chunks that fit in a gRPC message."""
    while data := file.read(CHUNK_BYTES):
        yield data


def list_images(client: Client, filters: Filters = NO_FILTERS) -> list[tuple[api.Image, str]]:
    """Return an (image, name) pair for each name that matches the filters, newest first.

    An untagged image has an empty name.
    """
    passes = matcher(client, "image", filters)
    images = sorted(client.images.list(), key=lambda row: -row.created_at_ns)
    named = (NamedImage(row, name) for row in images for name in row.names or [""])
    return list(filter(passes, named))


def shown_ids(client: Client) -> dict[str, str]:
    """Map each image's id to the id that Docker shows, which is the digest of its config."""
    return {image.id: image.config_digest for image in client.images.list()}
