"""Feed routes to the parts of an agent that consume them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from swarm import api
from swarm.model.messages import copy_with
from swarm.worker.core.journal import Journal
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.core.network.stored import StoredNetwork


def build_routes(
    service_id: str, backends: Iterable[api.IngressBackend] = (), **fields: Any
) -> api.Routes:
    """Return the rows of one service and its tasks."""
    return api.Routes(
        services=[api.IngressService(service_id=service_id, **fields)],
        backends=[copy_with(backend, service_id=service_id) for backend in backends],
    )


class RouteFeed:
    """Turns a manager's routes into the changes that an agent passes to `apply_changes`."""

    def __init__(self, apply_changes: Callable[[RouteChanges], Any], node_id: str = "n1") -> None:
        self._apply_changes = apply_changes
        self._stored = StoredNetwork(node_id, Journal())

    def send(self, *parts: api.Routes, **fields: Any) -> Any:
        """Send the parts and fields as one message. A listed service loses its unlisted tasks."""
        routes = api.Routes(**fields)
        for part in parts:
            routes.MergeFrom(part)
        listed = {service.service_id for service in routes.services}
        known = self._stored.backends.rows.values()
        routes.removed_task_ids.extend(task.task_id for task in known if task.service_id in listed)
        return self._apply_changes(self._stored.store_assignments(api.Assignments(routes=routes)))
