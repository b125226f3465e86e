"""Runs one Dockerfile on the BuildKit of a Docker engine."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import aiohttp

from swarm.worker.builds.session import Inputs, open_session
from swarm.worker.drivers.docker.errors import engine_errors
from swarm.worker.drivers.docker.images import DockerImages
from swarm.worker.images.registry import explain_tls_failure
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

# Matches the parts of BuildKit's errors that only name its internals or repeat the command.
_ERROR_NOISE = re.compile(
    r"failed to solve( with frontend \S+)?: |rpc error: code = \w+ desc = "
    r"|failed to (create LLB definition|build LLB): |executor failed running \[.*\]: "
    r'|process ".*" did not complete successfully: |failed to calculate checksum of ref \S+: '
    r"|failed to compute cache key: |failed to walk \S+: |(?<![^\s\"])/[^\s\"]+/buildkit-mount\d+"
    r"|(?<=not found): not found"
)
_MESSAGE_BYTES_MAX = 16 << 20  # A single message can contain a lot of output.


async def run_buildkit(
    engine: DockerImages, inputs: Inputs, tag: str, folder: Path
) -> AsyncGenerator[str]:
    """Build the image `tag`, and yield the updates that `Progress` renders.

    `folder` must be private. Raise RuntimeRefused if the build fails, and RuntimeFailed if the
    connection to the engine is lost.
    """
    settings = inputs.settings
    query = {
        "version": "2",
        "remote": "client-session",
        "dockerfile": "Dockerfile",
        "t": tag,
        "buildargs": json.dumps(dict(settings.build_args)),
        "labels": json.dumps(dict(settings.labels)),
        "target": settings.target,
        "platform": settings.platform,
        "nocache": str(settings.no_cache).lower(),
        # For an engine in a sandbox, the host is that sandbox.
        "networkmode": "host" if engine.sandbox_network else "",
    }
    async with engine_errors("reach the builder"):
        url = await engine.docker.url_of("build")
    try:
        async with (
            open_session(engine.socket_path, inputs, folder) as session,
            engine.docker.session.post(
                url,
                params=query | {"session": session},
                timeout=aiohttp.ClientTimeout(),
                read_bufsize=_MESSAGE_BYTES_MAX,
            ) as answer,
        ):
            if answer.status >= 400:
                raise _build_error(str((await answer.json()).get("message")))
            async for line in answer.content:
                message: dict[str, Any] = json.loads(line.strip() or "{}")
                if "error" in message:
                    raise _build_error(str(message["error"]))
                if message.get("id") == "moby.buildkit.trace":
                    yield message["aux"] or ""
    except (aiohttp.ClientError, ConnectionError, ValueError) as error:
        # aiohttp's errors can quote the request's query, which holds the build arguments.
        reason = re.sub(r"/build\?\S*", "/build", str(error))
        raise RuntimeFailed(f"The connection to the builder was lost: {reason}") from None


def _build_error(message: str) -> RuntimeRefused:
    text = _ERROR_NOISE.sub("", " ".join(message.split()))
    return RuntimeRefused(explain_tls_failure(text, by_engine=True) or text)
