"""/nodes"""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.cli.client.client import new_request_id
from swarm.cli.node.group import FILTERS, matches_filters, root_certificate
from swarm.engine_api.asked import Request, Route
from swarm.model.docker.node import node_spec_from_json, node_to_json
from swarm.model.docker.tls import tls_info_to_json
from swarm.model.docker.unsaid import preserve_node_fields


def _list_nodes(asked: Request) -> list[Any]:
    filters = asked.get_filters(FILTERS)
    nodes = asked.client.ask(lambda stubs: stubs.control.ListNodes, api.ListNodesRequest()).nodes
    tls_info = tls_info_to_json(root_certificate(asked.client))
    return [node_to_json(view, tls_info) for view in nodes if matches_filters(view, filters)]


def _inspect_node(asked: Request) -> Any:
    request = api.GetNodeRequest(reference=asked.path["id"])
    view = asked.client.ask(lambda stubs: stubs.control.GetNode, request).node
    return node_to_json(view, tls_info_to_json(root_certificate(asked.client)))


def _update_node(asked: Request) -> None:
    reference = api.GetNodeRequest(reference=asked.path["id"])
    node = asked.client.ask(lambda stubs: stubs.control.GetNode, reference).node.node
    spec = node_spec_from_json(asked.body)
    preserve_node_fields(spec, node.spec)
    request = api.UpdateNodeRequest(
        request_id=new_request_id(),
        node_id=node.id,
        version=asked.get_int("version"),
        spec=spec,
    )
    asked.client.ask(lambda stubs: stubs.control.UpdateNode, request)


def _remove_node(asked: Request) -> None:
    request = api.RemoveNodeRequest(
        request_id=new_request_id(), reference=asked.path["id"], force=asked.get_bool("force")
    )
    asked.client.ask(lambda stubs: stubs.control.RemoveNode, request)


ROUTES = (
    Route("GET", "/nodes", _list_nodes),
    Route("GET", "/nodes/{id}", _inspect_node),
    Route("POST", "/nodes/{id}/update", _update_node),
    Route("DELETE", "/nodes/{id}", _remove_node),
)
