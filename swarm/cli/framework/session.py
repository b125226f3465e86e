"""The Session object that every command receives through `@click.pass_obj`."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import TYPE_CHECKING

from swarm.cli.framework.errors import print_warnings

if TYPE_CHECKING:
    from swarm.client import Client


@dataclass
class Session:
    """Holds swarmctl's global options and a lazily created client."""

    hosts: Sequence[str] = ()
    context: str = ""
    environment: Mapping[str, str] = field(default_factory=lambda: dict(os.environ))
    # The arguments that the user has typed, so that an error can repeat the command.
    words: Sequence[str] = ()
    _client: Client | None = None

    @property
    def client(self) -> Client:
        if self._client is None:
            from swarm.client import Client

            self._client = Client.from_env(
                self.environment,
                hosts=self.hosts,
                context=self.context,
                warn=lambda warning: print_warnings([warning]),
            )
        return self._client

    @cached_property
    def read_file(self) -> Callable[[str], bytes]:
        """A reader that keeps each file, because a pipe can be read only once."""
        from swarm.client.operations.images.builds import read_file

        return cache(read_file)

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None
