"""The /nodes endpoints."""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.cli.node.group import FILTERS, matches_filters, root_certificate
from swarm.engine_api.asked import Request, Route
from swarm.model.docker import codec
from swarm.model.docker.cluster import tls_info_to_json
from swarm.model.docker.node import node_to_json
from swarm.model.docker.preserve_fields import preserve_node_fields


def _list_nodes(asked: Request) -> list[Any]:
    filters = asked.get_filters(FILTERS)
    nodes = asked.client.nodes.list()
    tls_info = tls_info_to_json(root_certificate(asked.client))
    return [node_to_json(view, tls_info) for view in nodes if matches_filters(view, filters)]


def _inspect_node(asked: Request) -> Any:
    view = asked.client.nodes.get(asked.path["id"])
    return node_to_json(view, tls_info_to_json(root_certificate(asked.client)))


def _update_node(asked: Request) -> None:
    node = asked.client.nodes.get(asked.path["id"]).node
    spec = codec.from_json(api.NodeSpec, asked.body)
    preserve_node_fields(spec, node.spec)
    request = api.UpdateNodeRequest(
        node_id=node.id,
        version=asked.get_int("version"),
        spec=spec,
    )
    asked.client.nodes.update(request)


def _remove_node(asked: Request) -> None:
    asked.client.nodes.remove(asked.path["id"], force=asked.get_bool("force"))


ROUTES = (
    Route("GET", "/nodes", _list_nodes),
    Route("GET", "/nodes/{id}", _inspect_node),
    Route("POST", "/nodes/{id}/update", _update_node),
    Route("DELETE", "/nodes/{id}", _remove_node),
)
