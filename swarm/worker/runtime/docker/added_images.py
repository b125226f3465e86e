"""Records the images that a local cluster adds to Docker, so that `local down` can remove them."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from aiodocker import Docker, DockerError


class AddedImages:
    """A file with an image's tag and ID on each line. Docker client errors propagate."""

    def __init__(self, docker: Docker, path: Path) -> None:
        self._docker = docker
        self._path = path

    async def list_existing(self) -> set[str]:
        return {image["Id"] for image in await self._docker.images.list()}

    async def record(self, references: Iterable[str], existing_ids: Collection[str]) -> None:
        """Record the images, except those that Docker already had. They may be the user's own."""
        for reference in references:
            image_id = (await self._docker.images.inspect(reference))["Id"]
            if image_id not in existing_ids:
                await asyncio.to_thread(self._append, f"{reference} {image_id}\n")

    async def remove_all(self) -> None:
        """Remove the recorded images, newest first.

        Keep those that a container still uses, and tags that the user has given to another image.
        """
        with suppress(FileNotFoundError):
            lines = (await asyncio.to_thread(self._path.read_text)).splitlines()
            for reference, image_id in map(str.split, reversed(lines)):
                with suppress(DockerError):
                    if (await self._docker.images.inspect(reference))["Id"] == image_id:
                        await self._docker.images.delete(reference)
                with suppress(DockerError):
                    if not (await self._docker.images.inspect(image_id))["RepoTags"]:
                        await self._docker.images.delete(image_id)

    def _append(self, text: str) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("a") as file:
            file.write(text)
