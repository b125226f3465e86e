"""The routing table that maps published ports to tasks.

Each port has a limited number of backends, which are chosen round-robin. An unreachable backend is
tried last for a few seconds, so a dead node delays only a few connections. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import chain
from typing import NamedTuple

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.routes import RouteChanges, RouteRows, TaskRoute
from swarm.worker.core.network.subsets import TaskIndex, list_preferred_tasks, take_first_tasks

SUSPECT_S = 3.0


class RouterLocation(NamedTuple):
    """The router's network namespace and its overlay address, which is empty until assigned."""

    namespace_path: str
    inner_address: str


@dataclass(frozen=True, slots=True)
class Paths:
    """The routing information that the proxy needs to reach tasks on overlay networks."""

    router: RouterLocation | None = None
    silent_node_numbers: frozenset[int] = frozenset()
    node_id: str = ""
    # True if the other nodes run on the same machine, so that their loopback addresses work here.
    shares_loopback: bool = False


class Via(Enum):
    """The kind of address at which the proxy reaches a task."""

    ROUTER = "the task's own address, from inside this node's router"
    FORWARDER = "a listener that the task's node has opened for this task"


class Backend(NamedTuple):
    """A load-balancing target, with the host and port at which the proxy reaches the task."""

    task_id: str
    node_number: int
    target_port: int
    via: Via
    host: str
    port: int
    uses_proxy_protocol: bool = False


@dataclass(slots=True)
class _Route:
    service_id: str
    port: api.PortConfig
    turn: int = 0
    preferred_ids: Collection[str] = ()


class IngressTable:
    """A change only updates indexes. A port's backends are chosen when its next client arrives."""

    def __init__(self) -> None:
        self._paths = Paths()
        self._rows = RouteRows()
        self._ready_by_service = TaskIndex(lambda task: [task.service_id] if task.ready else [])
        self._routes: dict[Published, _Route] = {}
        self._cached_backends: dict[Published, Sequence[Backend]] = {}
        self._suspects: dict[Backend, float] = {}

    def set_paths(self, paths: Paths) -> None:
        self._paths = paths
        self._cached_backends.clear()

    def apply_changes(self, changes: RouteChanges) -> set[Published]:
        """Update the table, and return the old and new ports of the changed services."""
        before: dict[Published, _Route] = {}
        for old in filter(None, map(self._rows.services.get, changes.services)):
            for published in map(Published.of, old.ports):
                # Another service may have taken over the port.
                if self.service_id(published) == old.service_id:
                    before[published] = self._routes.pop(published)
        touched = set(before)
        for service in filter(None, changes.services.values()):
            for port in service.ports:
                published = Published.of(port)
                last = self._routes.get(published) or before.get(published)
                self._routes[published] = _Route(service.service_id, port, last.turn if last else 0)
                touched.add(published)
        for task_id, task in changes.backends.items():
            self._ready_by_service.replace_task(self._rows.backends.get(task_id), task)
        self._rows.apply_changes(changes)
        self._cached_backends.clear()
        return touched

    def service_id(self, published: Published) -> str:
        route = self._routes.get(published)
        return route.service_id if route is not None else ""

    def is_replaced(self, published: Published, backend: Backend) -> bool:
        """Return True if a backend no longer serves the port, and another one does.

        A task that has only made room for another one keeps its clients.
        """
        backends = self._list_backends(published)
        if not backends or backend in backends:
            return False
        task, route = self._rows.backends.get(backend.task_id), self._routes[published]
        return not (task and task.ready and self._find_backend(task, route) == backend)

    def candidates(self, published: Published, now: float) -> Iterator[Backend]:
        """Yield the backends to try in round-robin order.

        Preferred backends come first, and recently failed ones last.
        """
        backends = self._list_backends(published)
        if not backends:
            return
        route = self._routes[published]
        route.turn = (route.turn + 1) % len(backends)
        in_turn = [*backends[route.turn :], *backends[: route.turn]]
        suspects: list[Backend] = []
        for backend in sorted(in_turn, key=lambda one: one.task_id not in route.preferred_ids):
            if self._is_suspect(backend, now):
                suspects.append(backend)
            else:
                yield backend
        yield from suspects

    def failed(self, backend: Backend, now: float) -> None:
        # Discard old connection failures, so that entries for removed tasks don't pile up.
        for other in [other for other, until in self._suspects.items() if until <= now]:
            del self._suspects[other]
        self._suspects[backend] = now + SUSPECT_S

    def worked(self, backend: Backend) -> None:
        if self._suspects:
            self._suspects.pop(backend, None)

    def _is_suspect(self, backend: Backend, now: float) -> bool:
        if self._is_silent(backend):
            return True
        if not self._suspects:
            return False
        until = self._suspects.get(backend)
        if until is not None and until <= now:
            del self._suspects[backend]
            return False
        return until is not None

    def _is_silent(self, backend: Backend) -> bool:
        return backend.node_number in self._paths.silent_node_numbers

    def _list_backends(self, published: Published) -> Sequence[Backend]:
        if published not in self._cached_backends and (route := self._routes.get(published)):
            tasks = self._ready_by_service.list_tasks(route.service_id)
            service = self._rows.services[route.service_id]
            preferred = list_preferred_tasks(service, tasks, self._paths.node_id)
            route.preferred_ids = {task.task_id for task in preferred}
            ranked = chain(preferred, (task for task in tasks if task not in preferred))
            reachable = filter(None, (self._find_backend(task, route) for task in ranked))
            limit = Scale().balanced_tasks_max
            answering, silent = take_first_tasks(reachable, self._is_silent, limit)
            self._cached_backends[published] = answering + silent
        return self._cached_backends.get(published, ())

    def _find_backend(self, task: TaskRoute, route: _Route) -> Backend | None:
        if (way := self._find_way(task, route)) is None:
            return None
        # Through a forwarder, the task can't tell this node from a stranger.
        names_client = (
            way[0] is Via.ROUTER and self._rows.services[task.service_id].uses_proxy_protocol
        )
        return Backend(task.task_id, task.node_number, route.port.target_port, *way, names_client)

    def _find_way(self, task: TaskRoute, route: _Route) -> tuple[Via, str, int] | None:
        """Return how to reach a task's port, or None. Only a router leads to another machine."""
        port = route.port
        is_on_machine = task.node_id == self._paths.node_id or self._paths.shares_loopback
        for each in task.forwarders if is_on_machine else ():
            if each.target_port == port.target_port and each.protocol == port.protocol:
                return Via.FORWARDER, each.host, each.port
        for link in task.list_links(self._rows.networks) if self._paths.router else ():
            if link.primary:
                return Via.ROUTER, link.ip, port.target_port
        return None
