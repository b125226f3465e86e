"""`swarmctl config`: files for tasks."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.client.client import Client, new_request_id
from swarm.cli.file_commands import FileNoun, add_verbs
from swarm.cli.framework.command import DockerGroup
from swarm.cli.output.pretty import config_text
from swarm.cli.output.tables import Column
from swarm.model.docker.file import config_to_json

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
    request = api.CreateConfigRequest(request_id=new_request_id(), spec=spec)
    return client.ask(lambda stubs: stubs.control.CreateConfig, request).config


def _all(client: Client) -> Sequence[api.Config]:
    return client.ask(lambda stubs: stubs.control.ListConfigs, api.ListConfigsRequest()).configs


def _get(client: Client, reference: str) -> api.Config:
    request = api.GetConfigRequest(reference=reference)
    return client.ask(lambda stubs: stubs.control.GetConfig, request).config


def _remove(client: Client, reference: str) -> None:
    request = api.RemoveConfigRequest(request_id=new_request_id(), reference=reference)
    client.ask(lambda stubs: stubs.control.RemoveConfig, request)


CONFIG = FileNoun("config", _create, _all, _get, _remove, config_to_json, config_text, _COLUMNS)

add_verbs(config, CONFIG)
