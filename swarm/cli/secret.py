"""`swarmctl secret`: bytes for tasks, in memory only."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.client.client import Client, new_request_id
from swarm.cli.file_commands import FileNoun, add_verbs
from swarm.cli.framework.command import DockerGroup
from swarm.cli.output.pretty import secret_text
from swarm.cli.output.tables import Column
from swarm.model.docker.file import secret_to_json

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
    request = api.CreateSecretRequest(request_id=new_request_id(), spec=spec)
    return client.ask(lambda stubs: stubs.control.CreateSecret, request).secret


def _all(client: Client) -> Sequence[api.Secret]:
    return client.ask(lambda stubs: stubs.control.ListSecrets, api.ListSecretsRequest()).secrets


def _get(client: Client, reference: str) -> api.Secret:
    request = api.GetSecretRequest(reference=reference)
    return client.ask(lambda stubs: stubs.control.GetSecret, request).secret


def _remove(client: Client, reference: str) -> None:
    request = api.RemoveSecretRequest(request_id=new_request_id(), reference=reference)
    client.ask(lambda stubs: stubs.control.RemoveSecret, request)


SECRET = FileNoun("secret", _create, _all, _get, _remove, secret_to_json, secret_text, _COLUMNS)

add_verbs(secret, SECRET)
