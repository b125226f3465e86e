"""Loading, saving and pulling images through the Docker Engine API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, cast

import aiohttp
from aiodocker import Docker, DockerError

from swarm.worker.images.registry_auth import decode_login
from swarm.worker.runtime.docker.errors import (
    CONNECTION_STATUS,
    NO_ROOM_WORDS,
    describe_error,
    engine_errors,
    pull_error,
)
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused

CHUNK_BYTES = 1024 * 1024


class DockerImages:
    """The `Images` interface, backed by Docker's own image store."""

    def __init__(self, docker: Docker) -> None:
        self._docker = docker

    async def has(self, reference: str) -> bool:
        return await self._inspect(reference) is not None

    async def _inspect(self, reference: str) -> dict[str, Any] | None:
        async with engine_errors(f'look for image "{reference}"'):
            try:
                return await self._docker.images.inspect(reference)
            except DockerError as error:
                if error.status in (400, 404):
                    return None
                raise

    async def load(self, archive: Path) -> list[str]:
        references: list[str] = []
        try:
            # aiodocker has no type annotations for `import_image`.
            pieces = cast(
                "AsyncIterator[dict[str, Any]]",
                self._docker.images.import_image(_read_chunks(archive), stream=True),
            )
            async for piece in pieces:
                said = str(piece.get("stream", ""))
                _, loaded, name = said.partition("Loaded image")
                if loaded:
                    references.append(name.removeprefix(" ID").removeprefix(": ").strip())
        except DockerError as error:
            why = describe_error(error)
            if error.status == CONNECTION_STATUS or NO_ROOM_WORDS in why.lower():
                raise RuntimeFailed(f"cannot load {archive.name}: {why}") from None
            why = f"{archive.name} is not an image archive: {why}"
            raise RuntimeRefused(why, "image") from None
        except (aiohttp.ClientError, OSError) as error:
            raise RuntimeFailed(f"cannot load {archive.name}: {describe_error(error)}") from None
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
        async with engine_errors(f'save image "{reference}"'), exported as content:
            file = await asyncio.to_thread(archive.open, "wb")
            try:
                async for piece in content.iter_chunked(CHUNK_BYTES):
                    await asyncio.to_thread(file.write, piece)
            finally:
                await asyncio.to_thread(file.close)

    async def pull(self, reference: str, registry_auth: str) -> None:
        """Pull an image from its registry.

        Raise RuntimeRefused for a bad name or login, and RuntimeFailed if a retry may succeed.
        """
        name, auth = reference, decode_login(reference, registry_auth)
        if auth and "/" not in reference:
            # aiodocker requires a slash in the image name when credentials are given.
            name = f"docker.io/library/{reference}"
        try:
            async for _ in self._docker.images.pull(name, auth=auth or None, stream=True):
                pass
        except (DockerError, aiohttp.ClientError, OSError) as error:
            raise pull_error(reference, error) from None


async def _read_chunks(path: Path) -> AsyncIterator[bytes]:
    file = await asyncio.to_thread(path.open, "rb")
    try:
        while piece := await asyncio.to_thread(file.read, CHUNK_BYTES):
            yield piece
    finally:
        await asyncio.to_thread(file.close)
