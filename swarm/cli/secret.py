"""`swarmctl secret`: bytes for tasks, in memory only."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.file_commands import FileNoun, add_verbs
from swarm.cli.framework.command import DockerGroup
from swarm.cli.output.pretty import secret_text
from swarm.cli.output.tables import Column
from swarm.client import Client
from swarm.model.docker.secrets_configs import secret_to_json

_COLUMNS = (
    Column("ID", "ID"),
    Column("Name", "NAME"),
    Column("Driver", "DRIVER"),
    Column("CreatedAt", "CREATED"),
    Column("UpdatedAt", "UPDATED"),
    Column("Labels", "LABELS", default=False),
)


@click.group(cls=DockerGroup, name="secret", help="Manage Swarm secrets")
def secret() -> None:
    pass


def _create(
    client: Client, annotations: api.Annotations, data: bytes, template_driver: str
) -> api.Secret:
    spec = api.SecretSpec(annotations=annotations, data=data, template_driver=template_driver)
    return client.secrets.create(spec)


def _all(client: Client) -> Sequence[api.Secret]:
    return client.secrets.list()


def _get(client: Client, reference: str) -> api.Secret:
    return client.secrets.get(reference)


def _remove(client: Client, reference: str) -> None:
    client.secrets.remove(reference)


SECRET = FileNoun("secret", _create, _all, _get, _remove, secret_to_json, secret_text, _COLUMNS)

add_verbs(secret, SECRET)
