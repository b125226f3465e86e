"""Tells Podman from Docker. It serves the same API, but ignores some parts of a request."""

from collections.abc import Mapping

from aiodocker import Docker


async def is_podman(docker: Docker) -> bool:
    return "Libpod-Api-Version" in await ping_engine(docker)


async def ping_engine(docker: Docker) -> Mapping[str, str]:
    """Return the headers of a ping. This is quicker than `version`, for which Docker runs runc."""
    async with docker.session.get(f"{docker.docker_host}/_ping", raise_for_status=True) as answer:
        return answer.headers
