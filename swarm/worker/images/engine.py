"""The interface to the images of a container engine."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Protocol, cast

from swarm.images.layout import StoredImage
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import Images, LocalImage, Runtime


class ImageEngine(Images, Protocol):
    """The image store of a container engine such as Docker."""

    async def copy_in(self, store: ImageStore, image: StoredImage, name: str) -> None:
        """Copy an image from the node's store, and tag it unless `name` is empty."""
        ...

    async def prune_cache(self) -> int:
        """Remove this node's build cache, and return the bytes freed. No build may be running."""
        ...

    async def pull(self, reference: str, registry_auth: str) -> None: ...

    async def save(self, reference: str, archive: Path) -> None: ...

    async def list_added(self) -> list[LocalImage]:
        """Return the images that this node has added to the engine, newest first."""
        ...

    async def remove_added(self, images: Sequence[LocalImage]) -> tuple[list[LocalImage], int]:
        """Remove the images that nobody else uses. Return those, and the bytes freed."""
        ...


def image_engine(runtime: Runtime) -> ImageEngine | None:
    return cast("ImageEngine", runtime.images) if runtime.capabilities.has_engine else None
