"""/secrets and /configs"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from swarm import api
from swarm.cli.config import CONFIG
from swarm.cli.file_commands import FILTERS, FileNoun, matches_filters
from swarm.cli.secret import SECRET
from swarm.engine_api.asked import Request, Response, Route
from swarm.model.docker import codec
from swarm.model.docker.json_values import Json
from swarm.model.docker.secrets_configs import config_spec_from_json, secret_spec_from_json


def _update_secret(asked: Request) -> None:
    asked.client.secrets.update(
        SECRET.get(asked.client, asked.path["id"]).id,
        asked.get_int("version"),
        codec.from_json(api.SecretSpec, asked.body),
    )


def _update_config(asked: Request) -> None:
    asked.client.configs.update(
        CONFIG.get(asked.client, asked.path["id"]).id,
        asked.get_int("version"),
        codec.from_json(api.ConfigSpec, asked.body),
    )


def _routes(
    noun: FileNoun,
    spec_of: Callable[[Json], api.SecretSpec | api.ConfigSpec],
    update: Callable[[Request], None],
) -> tuple[Route, ...]:
    def every(asked: Request) -> list[Mapping[str, Any]]:
        filters = asked.get_filters(FILTERS)
        return [
            noun.to_json(row) for row in noun.all(asked.client) if matches_filters(row, filters)
        ]

    def one(asked: Request) -> Mapping[str, Any]:
        return noun.to_json(noun.get(asked.client, asked.path["id"]))

    def create(asked: Request) -> Response:
        spec = spec_of(asked.body)
        made = noun.create(asked.client, spec.annotations, spec.data, spec.template_driver)
        return Response(201, {"ID": made.id})

    def remove(asked: Request) -> Response:
        noun.remove(asked.client, asked.path["id"])
        return Response(204)

    path = f"/{noun.noun}s"
    return (
        Route("GET", path, every),
        Route("POST", f"{path}/create", create),
        Route("GET", f"{path}/{{id}}", one),
        Route("POST", f"{path}/{{id}}/update", update),
        Route("DELETE", f"{path}/{{id}}", remove),
    )


ROUTES = (
    *_routes(SECRET, secret_spec_from_json, _update_secret),
    *_routes(CONFIG, config_spec_from_json, _update_config),
)
