"""The routing table of published ports: which tasks a connection may go to, in which order.

Pure: no sockets, and the time is passed in. Backends take turns; one that could not be reached is
asked last for a while, so a dead node costs a few connections some time, not every connection.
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
    """A published port of the cluster."""

    protocol: api.Protocol.ValueType
    port: int

    def __str__(self) -> str:
        return f"{self.port}/{PROTOCOL_NAMES.get(self.protocol, 'sctp')}"


class Backend(NamedTuple):
    """A task's port, and where its node listens for it."""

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
        """Replaces what is known of these services; one that is gone has no ports. Returns those
        that it is about: each change comes to each node, and there are thousands of services."""
        before: dict[Published, _Route] = {}
        for service in services:
            for published in self._ports_of.pop(service.service_id, ()):
                # Another one may have taken the port over.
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
        """For one connection: every backend once, the next in turn first, suspects last."""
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
        # Of tasks that are gone nobody asks again.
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
    """What differs in what managers say. With each session all of it comes again, and is the same
    as a rule: of 100,000 tasks it takes the tables a second, in which no connection goes on."""

    def __init__(self) -> None:
        # Of what was said last of a service, by its id.
        self._hashes: dict[str, int] = {}

    def changed_services(
        self, *, complete: bool, services: Iterable[api.IngressService]
    ) -> list[api.IngressService]:
        """To be taken for changes; a service that is gone has neither ports nor names."""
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
