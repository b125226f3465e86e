"""Tells Podman from Docker. It serves the same API, but ignores some parts of a request."""

from typing import Any

from aiodocker import Docker


async def is_podman(docker: Docker) -> bool:
    components: list[dict[str, Any]] = (await docker.version()).get("Components") or []
    return any("Podman" in component["Name"] for component in components)
