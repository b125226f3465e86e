"""`swarmctl config`: files for tasks."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.file_commands import FileNoun, add_verbs
from swarm.cli.framework.command import DockerGroup
from swarm.cli.output.pretty import config_text
from swarm.cli.output.tables import Column
from swarm.client import Client
from swarm.model.docker.secrets_configs import config_to_json

_COLUMNS = (
    Column("ID", "ID"),
    Column("Name", "NAME"),
    Column("CreatedAt", "CREATED"),
    Column("UpdatedAt", "UPDATED"),
    Column("Labels", "LABELS", default=False),
)


@click.group(cls=DockerGroup, name="config", help="Manage Swarm configs")
def config() -> None:
    pass


def _create(
    client: Client, annotations: api.Annotations, data: bytes, template_driver: str
) -> api.Config:
    spec = api.ConfigSpec(annotations=annotations, data=data, template_driver=template_driver)
    return client.configs.create(spec)


def _all(client: Client) -> Sequence[api.Config]:
    return client.configs.list()


def _get(client: Client, reference: str) -> api.Config:
    return client.configs.get(reference)


def _remove(client: Client, reference: str) -> None:
    client.configs.remove(reference)


CONFIG = FileNoun("config", _create, _all, _get, _remove, config_to_json, config_text, _COLUMNS)

add_verbs(config, CONFIG)
