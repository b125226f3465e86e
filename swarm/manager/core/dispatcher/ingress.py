"""The ingress table, which maps each service's published ports and names to its running tasks.

It is computed once per change and shared by all agent sessions.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import StoreChange, View, is_down
from swarm.model.stacks import short_name, stack_of


class IngressTable:
    """Routing entries with sequence numbers, so that agents can be sent only the changes."""

    def __init__(self, quarantine: Quarantine | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        self._dirty: dict[str, None] = {}
        # Routing entries by service id, newest last. An entry with no ports or names is a deletion.
        self._entries: dict[str, tuple[int, api.IngressService]] = {}
        self.number = 0

    def start(self, view: View) -> None:
        """Clear the routing table, so that the next refresh rebuilds it for all services."""
        self._entries.clear()
        self._dirty = {
            service.id: None for service in view.services() if _is_routable(service, view)
        }

    def apply_change(self, change: StoreChange, view: View) -> None:
        """Mark the services whose routing may be affected by a store change."""
        row = change.row
        if isinstance(row, api.Task):
            if _backend_endpoints(change.old) != _backend_endpoints(change.new):
                self._mark_dirty(row.service_id, view)
        elif isinstance(row, api.Service):
            self._mark_dirty(row.id, view)
        elif isinstance(row, api.Node) and _is_down(change.old) != _is_down(change.new):
            for task in view.tasks_of_node(row.id):
                self._mark_dirty(task.service_id, view)

    def refresh(self, view: View) -> None:
        """Recompute the routing entries that are marked as out of date."""
        for service_id in self._dirty:
            with self._quarantine.guard(api.TABLE_SERVICE, service_id):
                self._refresh_entry(service_id, view)
        self._dirty.clear()

    def _refresh_entry(self, service_id: str, view: View) -> None:
        entry = _build_entry(service_id, view)
        old = self._entries.get(service_id)
        if old is None and not (entry.ports or entry.names):
            return
        if old is None or old[1] != entry:
            self.number += 1
            self._entries.pop(service_id, None)
            self._entries[service_id] = (self.number, entry)

    def entries_since(self, number: int) -> Iterator[api.IngressService]:
        """Yield the routing entries changed since sequence `number`. For 0, yield all live ones."""
        for changed_at, entry in reversed(self._entries.values()):
            if changed_at <= number:
                return
            if number or entry.ports or entry.names:
                yield entry

    @property
    def is_dirty(self) -> bool:
        return bool(self._dirty)

    def _mark_dirty(self, service_id: str, view: View) -> None:
        service = view.service(service_id)
        if service_id in self._entries or _is_routable(service, view):
            self._dirty[service_id] = None


def _build_entry(service_id: str, view: View) -> api.IngressService:
    service = view.service(service_id)
    if service is None or not _is_routable(service, view):
        return api.IngressService(service_id=service_id)
    backends = [
        api.IngressBackend(task_id=task.id, node_id=task.node_id, endpoints=task.status.endpoints)
        for task in view.tasks_of_service(service_id)
        if _is_backend(task) and not is_down(view.node(task.node_id))
    ]
    entry = api.IngressService(
        service_id=service_id,
        service_name=service.name,
        ports=_ingress_ports(service),
        backends=backends,
    )
    spec = view.spec(service.id, service.revision)
    if spec is not None and (stack := stack_of(spec.annotations.labels)):
        entry.stack = stack
        entry.names.extend(dict.fromkeys([short_name(stack, service.name), *spec.aliases]))
        entry.each_task = spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR
    return entry


def _is_routable(service: api.Service | None, view: View) -> bool:
    """Return True if the service publishes an ingress port or belongs to a stack."""
    if service is None:
        return False
    spec = view.spec(service.id, service.revision)
    return bool(_ingress_ports(service)) or (
        spec is not None and bool(stack_of(spec.annotations.labels))
    )


def _ingress_ports(service: api.Service) -> list[api.PortConfig]:
    return [port for port in service.ports if port.publish_mode == api.PUBLISH_MODE_INGRESS]


def _is_backend(task: api.Task) -> bool:
    return task.status.state == api.TASK_STATE_RUNNING == task.desired_state


def _backend_endpoints(task: object) -> list[api.PortEndpoint] | None:
    """Return the endpoints at which a task receives traffic, or None if it gets none."""
    return list(task.status.endpoints) if isinstance(task, api.Task) and _is_backend(task) else None


def _is_down(node: object) -> bool:
    return is_down(node if isinstance(node, api.Node) else None)
