"""Translates Docker's errors into RuntimeRefused and RuntimeFailed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager

import aiohttp
from aiodocker import DockerError

from swarm.worker.images.registry import (
    LOGIN_WORDS,
    NETWORK_FAILURE,
    RATE_LIMIT_WORDS,
    EngineCannotPull,
    explain_tls_failure,
)
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

CONNECTION_STATUS = 900  # aiodocker reports this status when Docker is unreachable.

MISSING_WORDS = (
    "manifest unknown",
    "not found",
    "no such image",
    "pull access denied",
    "repository does not exist",
    "no matching manifest",
)
NO_ROOM_WORDS = "no space left on device"
# Docker before version 23 takes a zstd layer for a plain tar archive. containerd refuses the
# zstd layers whose last zeros an old Podman has dropped.
LAYER_WORDS = ("failed to register layer", "layers from manifest don't match", "wrong diff id")
INVALID_WORDS = ("invalid reference format",)


@asynccontextmanager
async def engine_errors(what: str) -> AsyncGenerator[None, None]:
    """Turn Docker and connection errors into RuntimeFailed("cannot <what>: <why>")."""
    try:
        yield
    except (DockerError, aiohttp.ClientError, OSError, TimeoutError) as error:
        raise RuntimeFailed(f"cannot {what}: {describe_error(error)}") from None


@contextmanager
def ignore_status(*statuses: int) -> Generator[None]:
    """Leave the block without an error if Docker answers with one of these HTTP statuses."""
    try:
        yield
    except DockerError as error:
        if error.status not in statuses:
            raise


async def raise_for_status(response: aiohttp.ClientResponse) -> None:
    """Raise DockerError if the HTTP status is 400 or higher."""
    if response.status >= 400:
        said = await response.json(content_type=None)
        raise DockerError(response.status, said.get("message", "refused"))


def describe_error(error: Exception) -> str:
    """Return the error's message as a single line."""
    if isinstance(error, asyncio.TimeoutError):
        return "Docker did not answer in time"
    text = error.message if isinstance(error, DockerError) else str(error)
    return " ".join(str(text).split()) or type(error).__name__


def pull_error(image: str, error: Exception) -> RuntimeRefused | RuntimeFailed:
    """Classify a failed pull, for example as a refused login or an unreachable registry."""
    text = describe_error(error)
    lower = text.lower()
    if NO_ROOM_WORDS in lower:
        return RuntimeFailed(f"Image \"{image}\" doesn't fit on Docker's disk ({text})")
    if advice := explain_tls_failure(text, by_engine=True):
        return EngineCannotPull(f'Image "{image}": {advice}')
    if any(word in lower for word in LAYER_WORDS):
        return EngineCannotPull(
            f'Docker can\'t unpack a layer of image "{image}" ({text}). For layers that are '
            "compressed with zstd, install skopeo or Docker 23 or later on this node."
        )
    if any(word in lower for word in RATE_LIMIT_WORDS):
        return RuntimeFailed(
            f'Image "{image}": the registry is limiting requests from this node. Wait, or log in '
            "with `swarmctl login`."
        )
    if any(word in lower for word in LOGIN_WORDS):
        return RuntimeRefused(
            f'Image "{image}": the registry refused the login. Run `swarmctl login`, then '
            f"repeat your command with --with-registry-auth ({text})",
            "image",
        )
    if any(word in lower for word in INVALID_WORDS):
        return RuntimeRefused(f'image "{image}" is not a valid image name', "image")
    if any(word in lower for word in MISSING_WORDS):
        return RuntimeRefused(
            f'Image "{image}" doesn\'t exist, or it needs a login ({text})', "image"
        )
    if not NETWORK_FAILURE.search(text):
        return RuntimeFailed(f'Docker can\'t pull image "{image}": {text}')
    return RuntimeFailed(
        f'Image "{image}" is not on this node, and its registry can\'t be reached ({text})'
    )


def is_name_conflict(error: DockerError) -> bool:
    # Podman reports a name conflict with the status 500.
    return error.status == 409 or "name is already in use" in describe_error(error)
