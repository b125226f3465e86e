"""The minimal /networks endpoints that `docker stack deploy` needs.

Docker's client creates a network for each stack and attaches every service to it. Services of a
stack can already reach each other by name, so these networks are accepted but not stored. Other
networks aren't supported.
"""

from __future__ import annotations

from typing import Any

from swarm.client import NotFoundError
from swarm.engine_api.protocol import Request, Response, Route
from swarm.model.docker import json_values
from swarm.model.stacks import STACK_LABEL, short_name, stack_of

_INGRESS: json_values.Json = {
    "Name": "ingress",
    "Id": "ingress",
    "Created": "0001-01-01T00:00:00Z",
    "Scope": "swarm",
    "Driver": "overlay",
    "EnableIPv6": False,
    "IPAM": {"Driver": "default", "Options": None, "Config": []},
    "Internal": False,
    "Attachable": False,
    "Ingress": True,
    "Containers": None,
    "Options": None,
    "Labels": None,
}

# The ingress network's properties, against which `docker network ls` filters are matched.
_FILTER_VALUES = {
    "dangling": "false",
    "driver": "overlay",
    "id": "ingress",
    "name": "ingress",
    "scope": "swarm",
    "type": "custom",
}


def without_networks(spec: json_values.Json) -> tuple[json_values.Json, list[str]]:
    """Remove the stack's networks from a service spec, and return it with its network aliases.

    Raise ApiError if the spec names any other network.
    """
    stack = stack_of(json_values.get_map(spec, "Labels"))
    networks = _networks_of(spec)
    for network in networks:
        if not stack or not str(network.get("Target", "")).startswith(f"{stack}_"):
            raise json_values.ApiError(
                f"Network {network.get('Target', '')} is not supported yet. Services of a "
                "stack can reach each other by name without one."
            )
    aliases = dict.fromkeys(
        name for one in networks for name in json_values.get_texts(one, "Aliases")
    )
    aliases.pop(short_name(stack, str(spec.get("Name", ""))), None)
    bare = {key: value for key, value in spec.items() if key != "Networks"}
    task = json_values.get_object(spec, "TaskTemplate") or {}
    bare["TaskTemplate"] = {key: value for key, value in task.items() if key != "Networks"}
    return bare, list(aliases)


def has_networks(spec: json_values.Json) -> bool:
    """Return True if the spec names a network. `docker service update` normally sends none."""
    return bool(_networks_of(spec))


def _networks_of(spec: json_values.Json) -> list[json_values.Json]:
    task = json_values.get_object(spec, "TaskTemplate") or {}
    return [*json_values.get_objects(spec, "Networks"), *json_values.get_objects(task, "Networks")]


def _list_networks(request: Request) -> list[json_values.Json]:
    filters = request.get_filters((*_FILTER_VALUES, "label"))
    is_chosen = all(value in filters.get(key, [value]) for key, value in _FILTER_VALUES.items())
    return [_INGRESS] if is_chosen and "label" not in filters else []


def _inspect_network(request: Request) -> Any:
    if request.path["id"] == "ingress":
        return _INGRESS
    raise NotFoundError(f"network {request.path['id']} not found")


def _create_network(request: Request) -> Response:
    name = str(request.body.get("Name", ""))
    if not json_values.get_map(request.body, "Labels").get(STACK_LABEL):
        raise json_values.ApiError(
            f"Network {name} is not supported yet. Services of a stack can reach each other "
            "by name without one."
        )
    return Response(201, {"Id": name, "Warning": ""})


def _remove_network(request: Request) -> None:
    _inspect_network(request)
    raise json_values.ApiError("Network ingress can't be removed, because published ports need it.")


ROUTES = (
    Route("GET", "/networks", _list_networks),
    Route("POST", "/networks/create", _create_network),
    Route("GET", "/networks/{id}", _inspect_network),
    Route("DELETE", "/networks/{id}", _remove_network),
)
