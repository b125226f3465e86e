"""The routing table that maps published ports to tasks.

Backends are chosen round-robin. An unreachable backend is tried last for a few seconds, so a dead
node delays only a few connections. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm import api

SUSPECT_S = 3.0

PROTOCOL_NAMES: dict[int, str] = {api.PROTOCOL_TCP: "tcp", api.PROTOCOL_UDP: "udp"}


class Published(NamedTuple):
    """A port that is published on every node of the cluster."""

    protocol: api.Protocol.ValueType
    port: int

    def __str__(self) -> str:
        return f"{self.port}/{PROTOCOL_NAMES.get(self.protocol, 'sctp')}"


class Backend(NamedTuple):
    """A task's target port, and the address on its node that forwards to it."""

    task_id: str
    target_port: int
    host: str
    port: int


@dataclass(slots=True)
class _Route:
    service_id: str
    service_name: str
    backends: tuple[Backend, ...]
    turn: int = 0


@dataclass(slots=True)
class IngressTable:
    _routes: dict[Published, _Route] = field(default_factory=dict[Published, _Route])
    _ports_of: dict[str, list[Published]] = field(default_factory=dict[str, list[Published]])
    _suspects: dict[Backend, float] = field(default_factory=dict[Backend, float])

    def update(self, services: Sequence[api.IngressService]) -> set[Published]:
        """Replace the routes of these services and return the affected ports.

        A removed service is passed without ports. Updates are incremental, because every node
        receives every change to thousands of services.
        """
        before: dict[Published, _Route] = {}
        for service in services:
            for published in self._ports_of.pop(service.service_id, ()):
                # Another service may have taken over the port.
                route = self._routes.get(published)
                if route is not None and route.service_id == service.service_id:
                    before[published] = self._routes.pop(published)
        touched = set(before)
        for service in services:
            for port in service.ports:
                published = Published(port.protocol, port.published_port)
                last = self._routes.get(published) or before.get(published)
                self._routes[published] = _Route(
                    service.service_id,
                    service.service_name,
                    tuple(_iter_backends(service, port.target_port, port.protocol)),
                    last.turn if last is not None else 0,
                )
                self._ports_of.setdefault(service.service_id, []).append(published)
                touched.add(published)
        return touched

    @property
    def published(self) -> AbstractSet[Published]:
        return self._routes.keys()

    def service_id(self, published: Published) -> str:
        route = self._routes.get(published)
        return route.service_id if route is not None else ""

    def service_name(self, published: Published) -> str:
        route = self._routes.get(published)
        return route.service_name if route is not None else ""

    def backends(self, published: Published) -> tuple[Backend, ...]:
        route = self._routes.get(published)
        return route.backends if route is not None else ()

    def candidates(self, published: Published, now: float) -> Iterator[Backend]:
        """Yield the backends to try in round-robin order, with recently failed ones last."""
        route = self._routes.get(published)
        if route is None or not route.backends:
            return
        backends = route.backends
        route.turn = (route.turn + 1) % len(backends)
        suspects: list[Backend] = []
        for step in range(len(backends)):
            backend = backends[(route.turn + step) % len(backends)]
            if self._is_suspect(backend, now):
                suspects.append(backend)
            else:
                yield backend
        yield from suspects

    def failed(self, backend: Backend, now: float) -> None:
        # Forget old connection failures now, or those of removed tasks would pile up forever.
        for other in [other for other, until in self._suspects.items() if until <= now]:
            del self._suspects[other]
        self._suspects[backend] = now + SUSPECT_S

    def worked(self, backend: Backend) -> None:
        if self._suspects:
            self._suspects.pop(backend, None)

    def _is_suspect(self, backend: Backend, now: float) -> bool:
        if not self._suspects:
            return False
        until = self._suspects.get(backend)
        if until is not None and until <= now:
            del self._suspects[backend]
            return False
        return until is not None


class IngressDiff:
    """Filters routing updates from managers down to the services that really changed.

    Each new session resends all routes. With 100,000 tasks, applying them would stall all
    connections for a second.
    """

    def __init__(self) -> None:
        # Maps each service ID to the hash of its latest routing entry.
        self._hashes: dict[str, int] = {}

    def changed_services(
        self, *, complete: bool, services: Iterable[api.IngressService]
    ) -> list[api.IngressService]:
        """Return the services that changed. A removed service has neither ports nor names."""
        gone = dict.fromkeys(self._hashes) if complete else {}
        news: list[api.IngressService] = []
        for service in services:
            gone.pop(service.service_id, None)
            said = hash(service.SerializeToString(deterministic=True))
            if self._hashes.get(service.service_id) != said:
                self._hashes[service.service_id] = said
                news.append(service)
            if not service.ports and not service.names:
                del self._hashes[service.service_id]
        for service_id in gone:
            del self._hashes[service_id]
            news.append(api.IngressService(service_id=service_id))
        return news


def _iter_backends(
    service: api.IngressService, target_port: int, protocol: api.Protocol.ValueType
) -> Iterator[Backend]:
    for backend in service.backends:
        for endpoint in backend.endpoints:
            if endpoint.target_port == target_port and endpoint.protocol == protocol:
                yield Backend(backend.task_id, target_port, endpoint.host, endpoint.port)
                break
