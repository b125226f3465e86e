"""List and inspect containers."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import suppress

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.container_lookup import list_containers
from swarm.client.operations.filters import matcher
from swarm.client.operations.images.images import find_image, shown_ids
from swarm.client.operations.names import hostnames
from swarm.gateways.engine_api.containers.lookup import container_of
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker.container import container_summary, container_to_json
from swarm.model.docker.image import image_to_json
from swarm.model.docker.json_values import Json
from swarm.model.messages import copy_with
from swarm.model.services.containers import ALIVE_STATES, Container
from swarm.model.services.placeholders import PlaceholderError, expand_container, placeholder_values


def summarize_containers(client: Client, containers: Iterable[Container]) -> list[Json]:
    """Return the JSON rows for `docker ps`. A service's containers get a node name label."""
    nodes, image_ids, now_ns = hostnames(client), shown_ids(client), time.time_ns()
    shown: list[Json] = []
    for container in containers:
        summary = container_summary(container, image_ids.get(_digest_of(container), ""), now_ns)
        summary["Labels"] |= _node_label(container, nodes)
        shown.append(summary)
    return shown


def _node_label(container: Container, nodes: dict[str, str]) -> dict[str, str]:
    if container.task is None or container.is_standalone:
        return {}
    return {"com.docker.swarm.node.name": nodes.get(container.task.task.node_id, "")}


def _digest_of(container: Container) -> str:
    return container.spec.task.container.image.partition("@")[2]


def _list_containers(request: Request) -> list[Json]:
    client, filters = request.client, request.filters
    limit = request.get_limit("limit")
    every = request.get_bool("all") or limit or "status" in filters
    passes = matcher(client, "docker container", filters)
    chosen = [
        container
        for container in list_containers(client, with_tasks=True)
        if (every or container.state in ALIVE_STATES) and passes(container)
    ]
    return summarize_containers(client, chosen[:limit])


def _inspect_container(request: Request) -> Json:
    client, container = request.client, container_of(request)
    node = node_of(client, container)
    image = None
    if _digest_of(container) and (found := find_image(client, container.spec.task.container.image)):
        image = image_to_json(found.image, found.config)
    shown = container_to_json(expand_placeholders(container, node), image)
    shown["Config"]["Labels"] |= _node_label(container, {node.id: node.description.hostname})
    return shown


def node_of(client: Client, container: Container) -> api.Node:
    """Return the container's node, or an empty node if it has none."""
    if container.task is not None and container.task.task.node_id:
        with suppress(NotFoundError):
            return client.nodes.get(container.task.task.node_id).node
    return api.Node()


def expand_placeholders(container: Container, node: api.Node) -> Container:
    """Return a copy of the container with template placeholders, such as {{.Node.ID}}, expanded."""
    spec, task = copy_with(container.spec), container.task.task if container.task else api.Task()
    machine = node.description
    # An invalid placeholder is shown as it was written. The task fails, and its status says why.
    with suppress(PlaceholderError):
        values = placeholder_values(task, spec, node.id, machine.hostname, machine.platform)
        expand_container(spec.task.container, values)
    return container._replace(spec=spec)


ROUTES = (
    Route("GET", "/containers/json", _list_containers),
    Route("GET", "/containers/{id}/json", _inspect_container),
)
