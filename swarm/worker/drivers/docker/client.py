"""A client for Docker and Podman that asks for a version of the API that we have tested.

Docker changes its defaults and its answers between versions, and keeps the old ones for a client
that asks for them.
"""

from collections.abc import Mapping
from typing import Any

from aiodocker import Docker

# These are the newest versions of Docker 20.10, 26 and 28.5. Podman 4.3 has the first one.
TESTED_VERSIONS = ("1.41", "1.45", "1.51")


class EngineClient(Docker):
    """Chooses its version at the first request, and again at each `negotiate`."""

    async def negotiate(self) -> Mapping[str, Any]:
        """Choose the API's version, and return the engine's answer to `GET /version`."""
        offer = await self._query_json("version", versioned_api=False)
        newest = offer["ApiVersion"]
        self.api_version = "v" + choose_version(offer.get("MinAPIVersion", newest), newest)
        return offer

    async def read_newest_info(self) -> Mapping[str, Any]:
        """Return the answer to `GET /info`, also with the fields that our version lacks."""
        return await self._query_json("info", versioned_api=False)

    async def url_of(self, path: str) -> str:
        """Return the URL of an endpoint, for a request that doesn't go through aiodocker."""
        await self._check_version()
        return f"{self.docker_host}/{self.api_version}/{path}"

    async def _check_version(self) -> None:
        # aiodocker calls this before each request, and would take the engine's newest version.
        if self.api_version == "auto":
            await self.negotiate()


def choose_version(oldest: str, newest: str) -> str:
    """Return the highest tested version in an engine's range, or else the nearest one in it.

    An untested version probably works, and refusing it would stop a node that upgrades its Docker.
    """
    known = [one for one in TESTED_VERSIONS if parse_version(one) <= parse_version(newest)]
    return max(known[-1], oldest, key=parse_version) if known else newest


def warn_of_version(version: str) -> str:
    """Return a warning with its remedy if we haven't tested this version, and otherwise ""."""
    if version in TESTED_VERSIONS:
        return ""
    is_new = parse_version(version) > parse_version(TESTED_VERSIONS[-1])
    return (
        f"The engine offers none of the API versions that swarm was tested with "
        f"({', '.join(TESTED_VERSIONS)}), so swarm uses {version}. If tasks fail, upgrade "
        f"{'swarm' if is_new else 'the engine'} or start swarmd with `--runtime oci`."
    )


def parse_version(text: str) -> tuple[int, ...]:
    return tuple(map(int, text.removeprefix("v").split(".")))
