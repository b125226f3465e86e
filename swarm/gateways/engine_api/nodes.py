"""The /nodes endpoints."""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.client.operations.filters import matcher
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker import codec
from swarm.model.docker.cluster import node_tls_info
from swarm.model.docker.json_values import Json
from swarm.model.docker.node import node_to_json
from swarm.model.docker.preserve_fields import preserve_node_fields
from swarm.model.docker.versions import engine_version


def _list_nodes(request: Request) -> list[Any]:
    passes = matcher(request.client, "node", request.filters)
    nodes = request.client.nodes.list()
    cluster = request.client.cluster.get().cluster
    return [_node_for_clients(view, cluster) for view in nodes if passes(view)]


def _inspect_node(request: Request) -> Any:
    view = request.client.nodes.get(request.path["id"])
    return _node_for_clients(view, request.client.cluster.get().cluster)


def _node_for_clients(view: api.NodeView, cluster: api.Cluster) -> Json:
    shown = node_to_json(view, node_tls_info(view.node, cluster))
    if version := view.node.description.engine.engine_version:
        shown["Description"]["Engine"]["EngineVersion"] = engine_version(version)
    return shown


def _update_node(request: Request) -> None:
    node = request.client.nodes.get(request.path["id"]).node
    spec = codec.from_json(api.NodeSpec, request.body)
    preserve_node_fields(spec, node.spec)
    message = api.UpdateNodeRequest(node_id=node.id, version=request.get_int("version"), spec=spec)
    request.client.nodes.update(message)


def _remove_node(request: Request) -> None:
    request.client.nodes.remove(request.path["id"], force=request.get_bool("force"))


ROUTES = (
    Route("GET", "/nodes", _list_nodes),
    Route("GET", "/nodes/{id}", _inspect_node),
    Route("POST", "/nodes/{id}/update", _update_node),
    Route("DELETE", "/nodes/{id}", _remove_node),
)
