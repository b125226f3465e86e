"""The table that maps service names to virtual IP addresses, and addresses to tasks.

A virtual address is only valid on this node, whose proxy forwards connections to it. It is derived
from a hash of the service or task ID, so it survives an agent restart. On a collision, the next
free address is used. This module does no I/O.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from swarm import api
from swarm.model.stacks import NAMES_DOMAIN, NAMES_NETWORK
from swarm.worker.network.ingress import SUSPECT_S

_NETWORK = ipaddress.IPv4Network(NAMES_NETWORK)
_FIRST = 256  # The first 256 virtual addresses are reserved for the DNS server.
_COUNT = _NETWORK.num_addresses - _FIRST - 1
_TASKS = "tasks"


@dataclass(frozen=True, slots=True)
class TaskRoute:
    """The address and secret key that a proxy needs to connect to any port of a task."""

    task_id: str
    host: str
    port: int
    key: bytes


@dataclass(slots=True)
class _Service:
    id: str
    each: bool
    reaches: tuple[TaskRoute, ...]
    turn: int = 0


@dataclass(slots=True)
class NameTable:
    """The service names and virtual addresses that the DNS server and the proxy look up."""

    _services: dict[str, _Service] = field(default_factory=dict[str, _Service])
    # Maps a lowercase (stack, name) pair to the IDs of the services with that name.
    _named: dict[tuple[str, str], dict[str, None]] = field(
        default_factory=dict[tuple[str, str], dict[str, None]]
    )
    _names_of: dict[str, list[tuple[str, str]]] = field(
        default_factory=dict[str, list[tuple[str, str]]]
    )
    _stacks_of: dict[str, dict[str, None]] = field(default_factory=dict[str, dict[str, None]])
    _addresses: dict[str, int] = field(default_factory=dict[str, int])
    _holders: dict[int, str] = field(default_factory=dict[int, str])
    _service_of_task: dict[str, str] = field(default_factory=dict[str, str])
    _suspects: dict[str, float] = field(default_factory=dict[str, float])
    # Virtual addresses that belong to no service or task. Finding this out is slow, so cache it.
    _unowned: set[int] = field(default_factory=set[int])

    def update(self, services: Iterable[api.IngressService]) -> None:
        """Replace the entries of these services. A removed service is passed without names."""
        gone: set[str] = set()
        for service in services:
            turn = self._services[service.service_id].turn if self._has_service(service) else 0
            gone |= self._remove_service(service.service_id)
            if service.names:
                self._add_service(service, turn)
        # Free the addresses of removed services and tasks, without scanning all the remaining ones.
        for key in gone:
            if key not in self._services and key not in self._service_of_task:
                self._release_address(key)

    def resolve(self, name: str) -> list[str] | None:
        """Return the addresses of a name without a trailing dot, or None if it is unknown.

        Containers query NAME.STACK.stack.swarm through their search domain. A bare NAME resolves if
        only one stack has it, and STACK_NAME always resolves. tasks.NAME returns one address per
        running task.
        """
        name = name.lower()
        stack, each = "", False
        if name.endswith(f".{NAMES_DOMAIN}"):
            name, _, stack = name.removesuffix(f".{NAMES_DOMAIN}").rpartition(".")
        if name.startswith(f"{_TASKS}."):
            name, each = name.removeprefix(f"{_TASKS}."), True
        found = self._find_service(stack, name)
        if found is None:
            return None
        if each or found.each:
            return [self._assign_address(reach.task_id) for reach in found.reaches]
        return [self._assign_address(found.id)]

    def is_ours(self, name: str) -> bool:
        """Return True if the name is in the cluster's domain and must not be forwarded."""
        return name.lower().endswith(f".{NAMES_DOMAIN}") or name.lower() == NAMES_DOMAIN

    def reaches(self, address: str, now: float) -> Iterator[TaskRoute]:
        """Yield the tasks behind an address in round-robin order, recently failed ones last."""
        key = self._owner_of(address)
        service = self._services.get(self._service_of_task.get(key, key))
        if service is None or not service.reaches:
            return
        if key != service.id:
            yield from (reach for reach in service.reaches if reach.task_id == key)
            return
        count = len(service.reaches)
        service.turn = (service.turn + 1) % count
        ordered = [service.reaches[(service.turn + step) % count] for step in range(count)]
        yield from sorted(ordered, key=lambda reach: self._suspects.get(reach.task_id, 0) > now)

    def failed(self, reach: TaskRoute, now: float) -> None:
        if reach.task_id in self._service_of_task:
            self._suspects[reach.task_id] = now + SUSPECT_S

    def worked(self, reach: TaskRoute) -> None:
        self._suspects.pop(reach.task_id, None)

    def _has_service(self, service: api.IngressService) -> bool:
        return service.service_id in self._services

    def _add_service(self, service: api.IngressService, turn: int) -> None:
        reaches = tuple(_iter_routes(service.backends))
        stack = service.stack.lower()
        row = _Service(service.service_id, service.each_task, reaches, turn)
        self._services[row.id] = row
        # Remove duplicates, because names may differ only in case.
        names = dict.fromkeys((stack, name.lower()) for name in service.names)
        names["", service.service_name.lower()] = None
        self._names_of[row.id] = list(names)
        for key in names:
            self._named.setdefault(key, {})[row.id] = None
            if key[0]:
                self._stacks_of.setdefault(key[1], {})[row.id] = None
        for reach in reaches:
            self._service_of_task[reach.task_id] = row.id
        if self._unowned:
            self._unowned.difference_update(
                map(_home_slot, (row.id, *(r.task_id for r in reaches)))
            )

    def _remove_service(self, service_id: str) -> set[str]:
        """Remove a service and return its ID and task IDs, whose addresses may now be unused."""
        row = self._services.pop(service_id, None)
        if row is None:
            return set()
        for key in self._names_of.pop(service_id):
            _remove_id(self._named, key, service_id)
            if key[0]:
                _remove_id(self._stacks_of, key[1], service_id)
        for reach in row.reaches:
            self._service_of_task.pop(reach.task_id, None)
        return {service_id, *(reach.task_id for reach in row.reaches)}

    def _release_address(self, key: str) -> None:
        """Free the address of a removed service or task, so that the pool doesn't run out."""
        self._suspects.pop(key, None)
        number = self._addresses.pop(key, None)
        if number is not None:
            del self._holders[number]

    def _find_service(self, stack: str, name: str) -> _Service | None:
        for table in (
            self._named.get((stack, name), {}) if stack else {},
            self._named.get(("", name), {}),
        ):
            if table:
                return self._services[next(iter(table))]
        alone = self._stacks_of.get(name, {})
        if not stack and len(alone) == 1:
            return self._services[next(iter(alone))]
        return None

    def _assign_address(self, key: str) -> str:
        number = self._addresses.get(key)
        if number is None:
            number = _home_slot(key)
            while number in self._holders:
                number = _FIRST + (number + 1 - _FIRST) % _COUNT
            self._addresses[key] = number
            self._holders[number] = key
        return str(_NETWORK[number])

    def _owner_of(self, address: str) -> str:
        """Return the ID of the service or task that owns an address, or "".

        Addresses handed out before an agent restart are recovered by hashing all IDs.
        """
        number = int(ipaddress.IPv4Address(address)) - int(_NETWORK.network_address)
        if number not in self._holders and number not in self._unowned:
            for key in (*self._services, *self._service_of_task):
                if key not in self._addresses and _home_slot(key) == number:
                    self._assign_address(key)
                    break
            else:
                self._unowned.add(number)
        return self._holders.get(number, "")


def _remove_id(table: dict[Any, dict[str, None]], key: object, service_id: str) -> None:
    table[key].pop(service_id, None)
    if not table[key]:
        del table[key]


def _home_slot(key: str) -> int:
    digest = hashlib.sha256(key.encode()).digest()
    return _FIRST + int.from_bytes(digest[:8], "big") % _COUNT


def _iter_routes(backends: Iterable[api.IngressBackend]) -> Iterator[TaskRoute]:
    for backend in backends:
        for endpoint in backend.endpoints:
            if not endpoint.target_port and endpoint.key:
                yield TaskRoute(backend.task_id, endpoint.host, endpoint.port, endpoint.key)
                break
