"""Upload an image from this node's store to a registry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from swarm import api
from swarm.images.insecure import InsecureRegistries
from swarm.images.layout import Layout
from swarm.images.registry_client import RegistryError, RemoteRegistry
from swarm.model.images.reference import Reference, parse
from swarm.model.text import truncate_id
from swarm.worker.images.registry import decode_login
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import RuntimeFailed


async def push(
    store: ImageStore, request: api.PushImageRequest, insecure: InsecureRegistries
) -> AsyncIterator[str]:
    """Push an image to its registry, and yield progress lines in Docker's format.

    The manifest is sent unchanged, so the image keeps its digest. If the node has only some
    platforms of a multi-platform image, only the node's own platform is pushed. Raise RuntimeFailed
    if the registry is unreachable or rejects the upload.
    """
    layout, target = store.layout, parse(request.reference).with_default_tag()
    login = decode_login(request.reference, request.registry_auth)
    registry = RemoteRegistry(target.domain, login, insecure)
    digest = request.digest
    if not all(layout.has_blob(child["digest"]) for child in layout.read_children(digest)):
        digest = layout.read_image(store.get_descriptor(digest)).digest
    try:
        await asyncio.to_thread(registry.connect)
        async for line in _push_manifest(layout, registry, target, digest, target.tag):
            yield line
    except RegistryError as error:
        raise RuntimeFailed(str(error)) from None
    yield f"{target.tag}: digest: {digest} size: {layout.blob_path(digest).stat().st_size}\n"


async def _push_manifest(
    layout: Layout, registry: RemoteRegistry, target: Reference, digest: str, name: str
) -> AsyncIterator[str]:
    """Upload everything that a manifest or index refers to, and then the manifest as `name`."""
    is_index = "manifests" in layout.read_json(digest)
    for child in (descriptor["digest"] for descriptor in layout.read_children(digest)):
        if is_index:
            async for line in _push_manifest(layout, registry, target, child, child):
                yield line
        else:
            file = layout.blob_path(child)
            sent = await asyncio.to_thread(registry.push_blob, target.path, child, file)
            yield f"{truncate_id(child)}: {'Pushed' if sent else 'Layer already exists'}\n"
    content = layout.blob_path(digest).read_bytes()
    await asyncio.to_thread(registry.push_manifest, target.path, name, content)
