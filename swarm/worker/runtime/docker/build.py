"""Builds an image with the Docker engine, using BuildKit if it is available."""

from __future__ import annotations

import asyncio
import json
import re
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from pathlib import Path
from typing import Any

import aiohttp
from aiodocker import Docker, DockerError

from swarm import api
from swarm.images.archives import add_file
from swarm.images.dockerfile import syntax_image
from swarm.images.downgrade import is_unknown_syntax
from swarm.worker.images.archive import read_chunks
from swarm.worker.images.builders import (
    ArgumentHider,
    ImageEngine,
    downgrade_for,
    load_inline_files,
    read_dockerfile,
)
from swarm.worker.images.registry import explain_tls_failure
from swarm.worker.runtime.docker.buildkit import Progress, open_session
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused

# Docker 23 (API 1.42) is the first version with built-in here-documents and `COPY --link`.
_NEW_SYNTAX_API_VERSION = (1, 42)
# Matches the parts of BuildKit's errors that only name its internals or repeat the command.
_ERROR_NOISE = re.compile(
    r"failed to solve( with frontend \S+)?: |rpc error: code = \w+ desc = "
    r"|failed to (create LLB definition|build LLB): |executor failed running \[.*\]: "
    r"|failed to walk \S+: |/\S+/buildkit-mount\d+"
)


class DockerBuild:
    """Builds one image from the context archive `context`. `run` sets `image_id` on success."""

    def __init__(
        self, docker: Docker, images: ImageEngine, settings: api.BuildSettings, context: Path
    ) -> None:
        self._docker = docker
        self._images = images
        self._settings = settings
        self._context = context
        self._progress = Progress()
        self.image_id = ""

    async def run(self) -> AsyncGenerator[str]:
        """Build the image and yield the build output.

        Raise RuntimeRefused if the build fails. Raise RuntimeFailed if the connection to Docker is
        lost or Docker returns no image.
        """
        dockerfile = await read_dockerfile(self._context, self._settings)
        hider = ArgumentHider(self._settings, dockerfile)
        self._progress = Progress(hider.hide_values)
        try:
            await self._adapt_dockerfile(dockerfile)
            async with self._open_session() as session, aclosing(self._post(session)) as messages:
                async for message in messages:
                    if text := self._read_message(message):
                        yield text
        except RuntimeRefused as error:
            raise RuntimeRefused(hider.hide_values(str(error))) from None
        except (DockerError, aiohttp.ClientError, ConnectionError, ValueError) as error:
            # aiohttp's errors can quote the request's query, which holds the build arguments.
            reason = re.sub(r"/build\?\S*", "/build", str(error))
            raise RuntimeFailed(
                f"The connection to Docker was lost during the build: {reason}"
            ) from None
        if not self.image_id:
            raise RuntimeFailed("Docker ended the build without a result.")

    async def _adapt_dockerfile(self, text: str) -> None:
        """Replace the context's Dockerfile with one in older syntax, if the engine needs that."""
        older = await downgrade_for(self._settings, text, pull=self._settings.pull)
        if older.text != text and not await self._knows_new_syntax(syntax_image(text)):
            await asyncio.to_thread(self._append_dockerfile, older.text)
            await load_inline_files(self._images, older, self._context.parent)

    async def _knows_new_syntax(self, parser_image: str) -> bool:
        """Return True if the engine can parse newer Dockerfile syntax, such as here-documents.

        `parser_image` comes from the `# syntax=` directive. If it is set, that image must be
        present or pullable. Otherwise the engine's version decides.
        """
        if not parser_image:
            version = str((await self._docker.version())["ApiVersion"])
            return tuple(map(int, version.split("."))) >= _NEW_SYNTAX_API_VERSION
        try:
            if not await self._images.has(parser_image):
                await self._images.pull(parser_image, "")
        except (RuntimeRefused, RuntimeFailed):
            return False
        return True

    def _append_dockerfile(self, text: str) -> None:
        name = self._settings.dockerfile or "Dockerfile"
        try:
            with tarfile.open(self._context, "a") as tar:
                add_file(tar, name, text.encode(errors="surrogateescape"))
        except tarfile.TarError as error:
            raise RuntimeRefused(f"The build context is not a plain tar archive: {error}") from None

    def _open_session(self) -> AbstractAsyncContextManager[str]:
        connector = self._docker.connector
        if not isinstance(connector, aiohttp.UnixConnector):
            return nullcontext("")
        return open_session(connector.path, self._settings, self._context.parent)

    async def _post(self, session: str) -> AsyncGenerator[dict[str, Any]]:
        """Start the build and yield the engine's JSON messages.

        `session` is a BuildKit session ID. If it is empty, the legacy builder is used.
        """
        settings = self._settings
        if settings.secrets and not session:
            raise RuntimeRefused("Build secrets need Docker on a Unix socket, or buildah.")
        params = {
            "dockerfile": settings.dockerfile or "Dockerfile",
            "buildargs": json.dumps(dict(settings.build_args)),
            "labels": json.dumps(dict(settings.labels)),
            "target": settings.target,
            "platform": settings.platform,
            "nocache": str(settings.no_cache).lower(),
            "pull": str(settings.pull).lower(),
            "forcerm": "true",
            **({"version": "2", "session": session} if session else {}),
        }
        async with self._docker.session.post(
            f"{self._docker.docker_host}/build",
            params=params,
            data=self._read_context(),
            headers={"Content-Type": "application/x-tar"},
            timeout=aiohttp.ClientTimeout(total=None),
            # Use a large buffer, because a single BuildKit message can contain a lot of output.
            read_bufsize=4 << 20,
        ) as answer:
            if answer.status >= 400:
                said: dict[str, Any] = await answer.json()
                raise _build_error(str(said.get("message", said)))
            async for line in answer.content:
                if line.strip():
                    yield json.loads(line)

    async def _read_context(self) -> AsyncIterator[bytes]:
        # BuildKit detects a tar archive from its first 1,024 bytes, and fails to if the first entry
        # has a PAX header. So prepend a plain USTAR entry for the root folder.
        root = tarfile.TarInfo(".")
        root.type, root.mode = tarfile.DIRTYPE, 0o755
        yield root.tobuf(tarfile.USTAR_FORMAT)
        async for data in read_chunks(self._context):
            yield data

    def _read_message(self, message: dict[str, Any]) -> str:
        """Return the build output in an engine message, and record the image ID if it has one."""
        if "error" in message:
            raise _build_error(str(message["error"]))
        if message.get("id") == "moby.buildkit.trace":
            return self._progress.render(message["aux"] or "")
        if "aux" in message:
            self.image_id = str(message["aux"].get("ID", self.image_id))
        if "status" in message:
            return f"{message['status']} {message.get('progress', '')}".strip() + "\n"
        return str(message.get("stream", ""))


def _build_error(message: str) -> RuntimeRefused:
    text = _ERROR_NOISE.sub("", " ".join(message.split()))
    if advice := explain_tls_failure(text, by_engine=True):
        return RuntimeRefused(advice)
    if is_unknown_syntax(text):
        text += (
            ". This node's Docker may be too old for the Dockerfile. Install a newer Docker, or "
            "begin the file with `# syntax=docker/dockerfile:1` and let the node reach Docker Hub."
        )
    return RuntimeRefused(text)
