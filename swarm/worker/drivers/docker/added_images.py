"""Records the images that this node adds to Docker. It never removes any others."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from aiodocker import Docker, DockerError

from swarm.model.images.reference import short_name
from swarm.worker.runtime.driver import LocalImage

_PULLED = "pulled"


class AddedImages:
    """A folder with one file for each image, which says how it was added and under which names.

    Forgetting an image only deletes a file, so it works on a full disk. Docker's errors propagate.
    """

    def __init__(self, docker: Docker, folder: Path) -> None:
        self._docker = docker
        self._folder = folder

    async def list_existing(self) -> set[str]:
        return {image["Id"] for image in await self._docker.images.list()}

    async def record(
        self, references: Iterable[str], existing_ids: Collection[str], *, pulled: bool
    ) -> None:
        """Record the images, except those that Docker had from someone else."""
        for reference in references:
            image_id = (await self._docker.images.inspect(reference))["Id"]
            if image_id not in existing_ids or (self._folder / image_id).exists():
                line = f"{_PULLED if pulled else 'loaded'} {reference}\n"
                await asyncio.to_thread(self._append, image_id, line)

    async def list_added(self) -> list[LocalImage]:
        """Return the recorded images that still exist, newest first, and forget the others."""
        recorded = await asyncio.to_thread(self._read_records)
        existing_ids = {image["Id"] for image in await self._docker.images.list(all="true")}
        for image in recorded:
            if image.id not in existing_ids:
                (self._folder / image.id).unlink(missing_ok=True)
        return [image for image in recorded if image.id in existing_ids]

    async def is_unused(self, image: LocalImage) -> bool:
        """Return True if the image has no container, and no tag that the user gave it."""
        try:
            tags: list[str] = (await self._docker.images.inspect(image.id))["RepoTags"] or []
        except DockerError as error:
            if error.status != 404:
                raise
            return False
        filters = json.dumps({"ancestor": [image.id]})
        has_own_tags = set(map(short_name, tags)) <= set(map(short_name, image.references))
        return has_own_tags and not await self._docker.containers.list(all=True, filters=filters)

    async def remove(self, image: LocalImage) -> bool:
        """Remove an image, and return True if it is gone.

        It stays if a container uses it or the user has tagged it. Tags that the user has given to
        another image stay too.
        """
        images = self._docker.images
        for reference in image.references:
            with suppress(DockerError):
                if (await images.inspect(reference))["Id"] == image.id:
                    await images.delete(reference)
        try:
            if (await images.inspect(image.id))["RepoTags"]:
                return False
            await images.delete(image.id)
        except DockerError as error:
            if error.status != 404:
                return False
        (self._folder / image.id).unlink(missing_ok=True)
        return True

    def _read_records(self) -> list[LocalImage]:
        found: list[tuple[float, LocalImage]] = []
        for path in self._folder.glob("*"):
            with suppress(FileNotFoundError):
                lines = [line.partition(" ") for line in path.read_text().splitlines()]
                names = dict.fromkeys(name for _, _, name in lines if name not in ("", path.name))
                is_pulled = any(how == _PULLED for how, _, _ in lines)
                image = LocalImage(path.name, tuple(names), is_pulled=is_pulled, in_engine=True)
                found.append((path.stat().st_mtime, image))
        return [image for _, image in sorted(found, key=lambda pair: -pair[0])]

    def _append(self, image_id: str, line: str) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        with (self._folder / image_id).open("a") as file:
            file.write(line)
