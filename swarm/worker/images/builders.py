"""The image builder interface, and helpers shared by the Docker and buildah builders."""

from __future__ import annotations

import asyncio
import json
import platform
import re
from collections.abc import AsyncGenerator, Sequence
from pathlib import Path
from typing import Protocol, cast

from swarm import api
from swarm.images.archives import UnusableArchive, open_archive, read_file
from swarm.images.downgrade import Downgraded, downgrade
from swarm.images.platforms import automatic_arguments
from swarm.model.limits import DOCKERFILE_BYTES_MAX
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.port import Images, LocalImage, Runtime, RuntimeRefused

# A shorter value is no secret, and hiding it would garble words and exit codes.
_HIDDEN_LENGTH_MIN = 4


class Builder(Protocol):
    async def load_base(self, name: str, archive: Path) -> None:
        """Load a base image from an archive, so that a Dockerfile can refer to it as `name`."""
        ...

    def build(
        self, settings: api.BuildSettings, context: Path, result: Path
    ) -> AsyncGenerator[str]:
        """Build an image into the archive `result`, and yield progress lines.

        `context` is a tar archive. Raise RuntimeRefused if the context or Dockerfile is at fault,
        and RuntimeFailed for other errors.
        """
        ...

    async def prune_cache(self, *, every: bool) -> int:
        """Remove the build cache, and return the bytes freed.

        With `every`, also remove base images. This must not be called during a build.
        """
        ...


class ImageEngine(Images, Builder, Protocol):
    """The image store of a container engine such as Docker, which can also pull and build."""

    async def pull(self, reference: str, registry_auth: str) -> None: ...

    async def save(self, reference: str, archive: Path) -> None: ...

    async def list_added(self) -> list[LocalImage]:
        """Return the images that this node has added to the engine, newest first."""
        ...

    async def remove_added(self, images: Sequence[LocalImage]) -> tuple[list[LocalImage], int]:
        """Remove the images that nobody else uses. Return those, and the bytes freed."""
        ...


class ArgumentHider:
    """Replaces the values of build arguments with their names in a builder's own messages."""

    def __init__(self, settings: api.BuildSettings, dockerfile: str) -> None:
        self._name_by_value = {
            form: name
            for name, value in settings.build_args.items()
            if value not in dockerfile
            # Builders print a value as it is, as a quoted string, or line by line.
            for form in (value, json.dumps(value, ensure_ascii=False)[1:-1], *value.splitlines())
            if len(form) >= _HIDDEN_LENGTH_MIN
        }

    def hide_values(self, text: str) -> str:
        if not self._name_by_value:
            return text
        longest_first = sorted(self._name_by_value, key=len, reverse=True)
        pattern = "|".join(map(re.escape, longest_first))
        return re.sub(pattern, lambda value: f"${self._name_by_value[value[0]]}", text)


def image_engine(runtime: Runtime) -> ImageEngine | None:
    return cast("ImageEngine", runtime.images) if runtime.capabilities.has_engine else None


async def read_dockerfile(context: Path, settings: api.BuildSettings) -> str:
    """Read the Dockerfile from a build context archive, decoding it with `surrogateescape`.

    Raise RuntimeRefused if the archive is corrupt, or if the Dockerfile is missing or too large.
    """
    name = settings.dockerfile or "Dockerfile"

    def read() -> bytes | None:
        with context.open("rb") as file, open_archive(file) as tar:
            return read_file(tar, name, DOCKERFILE_BYTES_MAX)

    try:
        content = await asyncio.to_thread(read)
    except UnusableArchive as error:
        raise RuntimeRefused(f"The build context can't be used: {error}") from None
    if content is None:
        raise RuntimeRefused(f"The build context has no Dockerfile named {name}.")
    return content.decode(errors="surrogateescape")


async def downgrade_for(settings: api.BuildSettings, text: str, *, pull: bool) -> Downgraded:
    """Rewrite a Dockerfile in older syntax. `pull` says that the builder pulls every image."""
    automatic = automatic_arguments(platform.machine(), settings.platform)
    arguments = dict(settings.build_args)
    return await asyncio.to_thread(
        downgrade, text, arguments, automatic, target=settings.target, pull=pull
    )


async def load_inline_files(builder: Builder, older: Downgraded, folder: Path) -> None:
    """Pack a Dockerfile's here-documents into a helper image, and load it into the builder.

    `downgrade` rewrites `COPY <<END` as a `COPY --from` that reads from this image.
    """
    entries = [
        Entry(path, content.encode(errors="surrogateescape"), mode=0o644)
        for path, content in older.files.items()
    ]
    if entries:
        archive = folder / "inline-files.tar"
        await asyncio.to_thread(write_archive, archive, older.files_image, entries, {})
        await builder.load_base(older.files_image, archive)
