"""The Python SDK, which swarmctl uses too. See docs/reference/python.md."""

from typing import TYPE_CHECKING

from swarm.client.errors import (
    AmbiguousError,
    InUseError,
    InvalidTokenError,
    NotFoundError,
    OutdatedError,
    RefusedError,
    SwarmError,
)

__all__ = [
    "AmbiguousError",
    "Client",
    "InUseError",
    "InvalidTokenError",
    "NotFoundError",
    "OutdatedError",
    "RefusedError",
    "SwarmError",
]

if TYPE_CHECKING:
    from swarm.client.client import Client
else:

    def __getattr__(name: str) -> type:
        """Import Client on first use, so that `swarmctl --help` doesn't have to load gRPC."""
        if name != "Client":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from swarm.client.client import Client

        return Client
