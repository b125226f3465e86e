"""The `swarmctl service inspect` command."""

from __future__ import annotations

import time

from swarm.cli.framework.verbs import inspect_command
from swarm.cli.output.pretty import service_text
from swarm.client import Client
from swarm.model.docker.json_values import Json
from swarm.model.docker.service import readable_spec_to_json, service_to_json


def _get_readable_json(client: Client, reference: str) -> Json:
    view = client.services.get(reference)
    shown = service_to_json(view)
    shown["Spec"] |= readable_spec_to_json(view.spec) | {"Mode": shown["Spec"]["Mode"]}
    return shown


inspect = inspect_command(
    "service",
    lambda client, name: service_to_json(client.services.get(name)),
    lambda service: service_text(service, time.time_ns()),
    get_pretty_json=_get_readable_json,
)
