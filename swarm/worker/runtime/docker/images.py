"""Loads, saves, pulls and builds images through the Docker Engine API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, cast

import aiohttp
from aiodocker import Docker, DockerError

from swarm import api
from swarm.images.layout import COPY_BYTES
from swarm.worker.images.archive import read_chunks
from swarm.worker.images.builders import ImageEngine
from swarm.worker.images.registry import decode_login
from swarm.worker.runtime.docker import errors
from swarm.worker.runtime.docker.added_images import AddedImages
from swarm.worker.runtime.docker.build import DockerBuild
from swarm.worker.runtime.docker.space import BuildCache, image_parts, read_usage
from swarm.worker.runtime.port import LocalImage, RuntimeFailed, RuntimeRefused, Storage


class DockerImages(ImageEngine):
    """A client for Docker's image store and builder.

    Other programs may use the same Docker, so the node records what it adds in the folder
    `records`, and removes only that.
    """

    def __init__(self, docker: Docker, records: Path) -> None:
        self._docker = docker
        self._added = AddedImages(docker, records / "added")
        self._cache = BuildCache(docker, records / "builds")

    async def has(self, reference: str) -> bool:
        async with errors.engine_errors(f'look for image "{reference}"'):
            try:
                await self._docker.images.inspect(reference)
            except DockerError as error:
                if error.status in (400, 404):
                    return False
                raise
        return True

    async def load(self, archive: Path) -> list[str]:
        async with self._record_added() as references:
            references += await self._load_archive(archive)
        return references

    @asynccontextmanager
    async def _record_added(self, *, pulled: bool = False) -> AsyncGenerator[list[str]]:
        """Yield a list, and record the images that the block has put into it."""
        references: list[str] = []
        async with errors.engine_errors("list images"):
            existing_ids = await self._added.list_existing()
        yield references
        async with errors.engine_errors("inspect an image"):
            await self._added.record(references, existing_ids, pulled=pulled)

    async def list_added(self) -> list[LocalImage]:
        async with errors.engine_errors("list images"):
            return await self._added.list_added()

    async def remove_added(self, images: Sequence[LocalImage]) -> tuple[list[LocalImage], int]:
        async with errors.engine_errors("remove images"):
            # Measuring can take minutes, so it is skipped if no image is likely to go.
            is_worth_it = any([await self._added.is_unused(image) for image in images])
            before = await read_usage(self._docker, "image") if is_worth_it else None
            removed = [image for image in images if await self._added.remove(image)]
            if before is None or not removed:
                return removed, 0
            after = await read_usage(self._docker, "image")
        # Other programs may have removed their images at the same time.
        removed_ids = {image.id for image in removed}
        bytes_max = sum(row["Size"] for row in before["Images"] or () if row["Id"] in removed_ids)
        return removed, max(0, min(bytes_max, before["LayersSize"] - after["LayersSize"]))

    async def prune_cache(self, *, every: bool) -> int:
        del every  # Base images are ordinary images in Docker.
        async with errors.engine_errors("prune the build cache"):
            return await self._cache.prune()

    async def measure_storage(self, volume_names: Collection[str]) -> Storage:
        async with errors.engine_errors("measure Docker's files"):
            usage = await read_usage(self._docker)
            volumes = [row for row in usage["Volumes"] or () if row["Name"] in volume_names]
            return Storage(
                image_parts(usage, {image.id for image in await self._added.list_added()}),
                {row["Name"]: max(0, row["UsageData"]["Size"]) for row in volumes},
                sum((await self._cache.own_bytes(usage)).values()),
            )

    async def _load_archive(self, archive: Path) -> list[str]:
        references: list[str] = []
        try:
            # aiodocker has no type annotations for `import_image`.
            pieces = cast(
                "AsyncIterator[dict[str, Any]]",
                self._docker.images.import_image(read_chunks(archive), stream=True),
            )
            async for piece in pieces:
                said = str(piece.get("stream", ""))
                _, loaded, name = said.partition("Loaded image")
                if loaded:
                    references.append(name.removeprefix(" ID").removeprefix(": ").strip())
        except DockerError as error:
            why = errors.describe_error(error)
            if error.status == errors.CONNECTION_STATUS or errors.NO_ROOM_WORDS in why.lower():
                raise RuntimeFailed(f"cannot load {archive.name}: {why}") from None
            why = f"{archive.name} is not an image archive: {why}"
            raise RuntimeRefused(why, "image") from None
        except (aiohttp.ClientError, OSError) as error:
            raise RuntimeFailed(
                f"cannot load {archive.name}: {errors.describe_error(error)}"
            ) from None
        if not references:
            raise RuntimeRefused(f"{archive.name} contains no image")
        return references

    async def save(self, reference: str, archive: Path) -> None:
        """Export an image as an archive, or raise RuntimeRefused if it doesn't exist."""
        if not await self.has(reference):
            raise RuntimeRefused(f'Image "{reference}" is not on this node.', "image")
        exported = cast(
            "AbstractAsyncContextManager[aiohttp.StreamReader]",
            self._docker.images.export_image(reference),
        )
        async with errors.engine_errors(f'save image "{reference}"'), exported as content:
            file = await asyncio.to_thread(archive.open, "wb")
            try:
                async for piece in content.iter_chunked(COPY_BYTES):
                    await asyncio.to_thread(file.write, piece)
            finally:
                await asyncio.to_thread(file.close)

    async def pull(self, reference: str, registry_auth: str) -> None:
        """Pull an image from its registry.

        Raise RuntimeRefused for a bad name or login, and RuntimeFailed if a retry may succeed.
        """
        name, login = reference, decode_login(reference, registry_auth)
        auth = login.to_json() if login else None
        if auth and "/" not in reference:
            # aiodocker requires a slash in the image name when credentials are given.
            name = f"docker.io/library/{reference}"
        async with self._record_added(pulled=True) as references:
            try:
                async for _ in self._docker.images.pull(name, auth=auth, stream=True):
                    pass
            except (DockerError, aiohttp.ClientError, OSError) as error:
                raise errors.pull_error(reference, error) from None
            references.append(reference)

    async def load_base(self, name: str, archive: Path) -> None:
        del name
        await self.load(archive)

    async def build(
        self, settings: api.BuildSettings, context: Path, result: Path
    ) -> AsyncGenerator[str]:
        build = DockerBuild(self._docker, self, settings, context)
        async with (
            self._cache.record_build(),
            self._record_added() as references,
            aclosing(build.run()) as output,
        ):
            async for text in output:
                yield text
            references.append(build.image_id)
        await self.save(build.image_id, result)
