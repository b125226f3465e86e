"""The Session object that every command receives through `@click.pass_obj`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from swarm.client.contexts import find_managers

if TYPE_CHECKING:
    from swarm.client import Client


class Session:
    """Holds swarmctl's global options and a lazily created client.

    This is not a dataclass, because importing `dataclasses` would slow down every command.
    """

    def __init__(
        self,
        hosts: Sequence[str] = (),
        certificate_files: Mapping[str, str] | None = None,
        context: str = "",
    ) -> None:
        self.hosts = hosts
        self.certificate_files = certificate_files or {}
        self.environment: Mapping[str, str] = dict(os.environ)
        self.context = context
        # If True, the client is optimised for fast startup. A long-running command must set this to
        # False before it first uses `client`.
        self.short_lived = True
        self._client: Client | None = None

    @property
    def client(self) -> Client:
        if self._client is None:
            from swarm.client import Client

            files = self.certificate_files
            managers = find_managers(self.environment, self.hosts, self.context, files)
            self._client = Client(*managers, short_lived=self.short_lived)
        return self._client

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None
