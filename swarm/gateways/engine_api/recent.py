"""Answers the thousands of small requests of a proxy's refresh from two recent lists.

Traefik asks for the tasks of each service, and then for the node of each task. With 1,000 services,
passing each request on would cost the managers several seconds of CPU for every refresh.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Mapping
from dataclasses import replace

from swarm.gateways.engine_api.last_answers import LastAnswers
from swarm.gateways.engine_api.protocol import Handler, Request
from swarm.model.docker.json_values import Json

# Traefik needs about 3 s to read 1,000 services, and a list should last that long. Traefik reads
# them again every 5 s, and should then get a new list.
_AGE_MAX_S = 4.0
# This many requests in that time are passed on, so that a few never wait for a list of everything.
_PASSED_ON_MAX = 50
_RUNNING = {"desired-state": ["running"]}


class _RecentList:
    """The answer of a route that lists objects, grouped by one of their fields."""

    def __init__(self, handler: Handler, query: Mapping[str, str], field: str) -> None:
        self._handler, self._query, self._field = handler, query, field
        self._lock = threading.Lock()
        self._expires_at, self._requests = 0.0, 0
        self._objects_by_value: dict[str, list[Json]] = {}

    def find(self, request: Request, value: str) -> list[Json]:
        """Return the objects whose field has this value, or [] if the managers should answer."""
        with self._lock:
            if time.monotonic() >= self._expires_at:
                self._objects_by_value = {}
                self._expires_at, self._requests = time.monotonic() + _AGE_MAX_S, 0
            self._requests += 1
            if self._requests == _PASSED_ON_MAX + 1:
                for one in self._handler(replace(request, query=self._query)):
                    self._objects_by_value.setdefault(one[self._field], []).append(one)
                self._expires_at = time.monotonic() + _AGE_MAX_S
            return self._objects_by_value.get(value, [])


def use_recent_lists(handler_by_path: Mapping[str, Handler]) -> dict[str, Handler]:
    """Return the handlers of GET routes, with shortcuts for the requests that proxies repeat.

    A request for an object that the recent lists lack is still passed on to the managers.
    """
    list_tasks, inspect_node = handler_by_path["/tasks"], handler_by_path["/nodes/{id}"]
    tasks = _RecentList(list_tasks, {"filters": json.dumps(_RUNNING)}, "ServiceID")
    nodes = _RecentList(handler_by_path["/nodes"], {}, "ID")
    last_tasks, last_nodes = LastAnswers(), LastAnswers()

    def list_recent_tasks(request: Request) -> list[Json]:
        filters = request.filters
        services = filters.pop("service", [])
        if len(services) != 1 or filters != _RUNNING:
            return list_tasks(request)
        service = services[0]
        return last_tasks.ask(service, lambda: tasks.find(request, service) or list_tasks(request))

    def inspect_recent_node(request: Request) -> Json:
        node = request.path["id"]
        return last_nodes.ask(node, lambda: nodes.find(request, node) or [inspect_node(request)])[0]

    return {**handler_by_path, "/tasks": list_recent_tasks, "/nodes/{id}": inspect_recent_node}
