"""Create an image from a container's files, for `docker commit`."""

from __future__ import annotations

import io
import json
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from swarm import api
from swarm.images.image_settings import apply_changes, merge_settings
from swarm.images.layout import Descriptor, ImageDamaged, Layout
from swarm.model.images.manifests import LAYER_TYPE
from swarm.model.limits import IMAGE_BYTES_MAX
from swarm.model.quantities import bytes_size
from swarm.worker.images.archive import Loaded, load_archive, write_manifest
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import Contents, RuntimeRefused, Snapshot

_DOCKER_LAYER_TYPE = "application/vnd.docker.image.rootfs.diff.tar.gzip"
# These fields of an image's configuration are dropped, because they describe the old image or the
# container.
_OUTDATED_FIELDS = ("author", "comment", "container", "container_config")


async def commit_container(
    store: ImageStore, contents: Contents, request: api.CommitContainerRequest
) -> api.Image:
    """Store a container's image with one more layer, and return the new image without a name.

    Raise RuntimeRefused or RuntimeFailed on failure, or OSError if the node's disk is too full.
    """
    async with store.scratch_dir() as folder:
        archive = folder / "archive.tar"
        async with contents.take_snapshot(pause=request.pause) as snapshot:
            await store.spool_upload(_limit_size(snapshot.chunks), archive, 0, "the image")
        async with store.restore_layers(_list_base_layers(store.layout, snapshot)):
            [image] = await store.add_images(
                lambda: [_write_image(store.layout, snapshot, archive, request)]
            )
    return image


def _list_base_layers(layout: Layout, snapshot: Snapshot) -> tuple[str, ...]:
    try:
        return layout.read_image({"digest": snapshot.base_digest}).layers
    except ImageDamaged:
        return ()  # The snapshot has no base, or `_write_image` will report the damage.


async def _limit_size(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    size = 0
    async for data in chunks:
        size += len(data)
        if size > IMAGE_BYTES_MAX:
            raise RuntimeRefused(f"The image would be larger than {bytes_size(IMAGE_BYTES_MAX)}.")
        yield data


def _write_image(
    layout: Layout, snapshot: Snapshot, archive: Path, request: api.CommitContainerRequest
) -> Loaded:
    if snapshot.base_digest:
        config, layers = _add_layer(layout, snapshot.base_digest, archive)
    else:
        [loaded] = load_archive(layout, archive)
        config, layers = _read_parts(layout, loaded.descriptor["digest"])
        config["config"] = snapshot.image_settings
    settings = merge_settings(config.get("config") or {}, json.loads(request.settings_json))
    step = {"created": datetime.now(UTC).isoformat().replace("+00:00", "Z")}
    step |= {key: text for key in ("author", "comment") if (text := getattr(request, key))}
    config = {key: value for key, value in config.items() if key not in _OUTDATED_FIELDS}
    config |= step | {"config": apply_changes(settings, request.changes)}
    config["history"][-1] |= step
    return Loaded(write_manifest(layout, io.BytesIO(json.dumps(config).encode()), layers), [])


def _add_layer(
    layout: Layout, base_digest: str, archive: Path
) -> tuple[dict[str, Any], list[Descriptor]]:
    """Store `archive` as a layer on the base image. Return the new configuration and layers."""
    config, layers = _read_parts(layout, base_digest)
    with archive.open("rb") as file:
        digest, size = layout.write_blob(file)
    config["rootfs"]["diff_ids"].append(digest)
    config["history"] = [*(config.get("history") or ({} for _ in layers)), {}]
    return config, [*layers, {"mediaType": LAYER_TYPE, "digest": digest, "size": size}]


def _read_parts(layout: Layout, digest: str) -> tuple[dict[str, Any], list[Descriptor]]:
    """Return an image's configuration, and its layers with the media types of an OCI manifest."""
    image = layout.read_image({"digest": digest})
    _, *layers = layout.read_children(image.digest)
    for layer in layers:
        if layer.get("mediaType") == _DOCKER_LAYER_TYPE:
            layer["mediaType"] = f"{LAYER_TYPE}+gzip"
    return image.config, layers
