"""What commands are given (`@click.pass_obj`): the options of the root, and a client on demand."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from swarm.cli.client import contexts, endpoints

if TYPE_CHECKING:
    from swarm.cli.client.client import Client


@dataclass
class Session:
    """One run of swarmctl. gRPC is loaded with the first use of `client`."""

    hosts: Sequence[str] = ()
    certificate_files: Mapping[str, str] = field(default_factory=dict[str, str])
    environment: Mapping[str, str] = field(default_factory=lambda: dict(os.environ))
    context: str = ""
    _client: Client | None = None

    @property
    def client(self) -> Client:
        if self._client is None:
            from swarm.cli.client.client import Client

            hosts, files = self._resolve_hosts()
            found = endpoints.parse_endpoints(hosts)
            self._client = Client(
                found or [endpoints.default_endpoint(self.environment)],
                endpoints.find_certificates(self.environment, files),
            )
        return self._client

    def _resolve_hosts(self) -> tuple[Sequence[str], Mapping[str, str]]:
        """Their addresses, and files of a certificate for them: what is typed, or the context's."""
        if self.hosts:
            return self.hosts, self.certificate_files
        name = self.context or contexts.current_name(self.environment)
        if name == contexts.DEFAULT:
            return (self.environment.get("SWARM_HOST", ""),), self.certificate_files
        context = contexts.load(self.environment, name)
        typed = {file: path for file, path in self.certificate_files.items() if path}
        return context.hosts, {**context.files, **typed}

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None
