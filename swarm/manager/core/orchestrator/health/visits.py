"""Plan the visit to a service's sites: which URLs, through which proxy, and from which nodes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarm import api
from swarm.manager.core.orchestrator.health.health_criteria import is_on_down_node
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import find_protections
from swarm.model.networks.domain_requests import find_site_pages, find_unserved_pages, list_sites
from swarm.model.networks.domains import is_closed
from swarm.model.services.modes import is_job, is_scaled_to_zero
from swarm.model.services.sites import Page, TaskVisit, Visit, domain_of
from swarm.model.stacks.stacks import stack_of
from swarm.model.time.durations import NS_PER_SECOND

# The proxy asks for the domains every second, and needs a moment to apply them.
_ROUTES_DELAY_NS = 2 * NS_PER_SECOND
_HTTPS_PORT = 443
# The timeouts of more nodes would outlast a client's call.
_NODES_MAX = 2


def plan_visit(view: View, service: api.Service) -> Visit | None:
    """Return None if the service is stopped on purpose, or if no request can be sent."""
    spec = view.current_spec(service.id)
    if is_scaled_to_zero(spec) or is_job(spec) or service.run_skipped:
        return None
    request = api.VisitRequest(urls=list_sites(spec))
    direct = _plan_task_visits(view, service, find_unserved_pages(spec))
    if not request.urls:
        return Visit(service.id, request, (), "", direct) if direct else None
    if (found := _find_proxy(view, _HTTPS_PORT)) is None:
        return Visit(service.id, request, (), f"no service publishes port {_HTTPS_PORT}", direct)
    proxy, port = found
    request.address = port.host_ip or "127.0.0.1"
    tasks = (task for task in view.running_tasks(proxy.id) if not is_on_down_node(view, task))
    node_ids = sorted({task.node_id for task in tasks})[:_NODES_MAX]
    error = f"the nodes of {proxy.name} are silent" if node_ids else f"{proxy.name} isn't running"
    direct |= _plan_task_visits(view, service, _find_closed_pages(view, spec))
    return Visit(service.id, request, node_ids, error, direct)


def _find_closed_pages(view: View, spec: api.ServiceSpec) -> dict[str, tuple[int, Page]]:
    """Select the sites with passwords or allowed addresses."""
    return {
        url: (port, page)
        for url, (port, page) in find_site_pages(spec).items()
        if is_closed(find_protections(view, page.host))
    }


def _plan_task_visits(
    view: View, service: api.Service, pages: Mapping[str, tuple[int, Page]]
) -> dict[str, TaskVisit]:
    visits: dict[str, TaskVisit] = {}
    for url, (port, page) in pages.items():
        if task := _find_newest_server(view, service, port):
            request = api.VisitTaskRequest(
                task_id=task.id, port=port, host=page.host, path=page.path
            )
            visits[url] = TaskVisit(task.node_id, request)
    return visits


def _find_newest_server(view: View, service: api.Service, port: int) -> api.Task | None:
    """Return the newest task that should answer on a domain's port. Old ones may have another."""
    for task in filter(view.is_serving, reversed(list(view.tasks_of_service(service.id)))):
        domains = (view.spec(service.id, task.revision) or api.ServiceSpec()).domains
        if task.revision == service.task_revision or any(one.port == port for one in domains):
            return task
    return None


def _find_proxy(view: View, number: int) -> tuple[api.Service, api.PortConfig] | None:
    for mode in (api.PUBLISH_MODE_INGRESS, api.PUBLISH_MODE_HOST):
        holder_ids = sorted(view.port_holders(mode, api.PROTOCOL_TCP, number))
        for service in filter(None, map(view.service, holder_ids)):
            # During an update, a service also holds ports that it doesn't publish.
            for port in service.ports:
                if (port.protocol, port.published_port) == (api.PROTOCOL_TCP, number):
                    return service, port
    return None


def routes_delay_ns(view: View, service: api.Service, now_ns: int) -> int:
    """Return how much longer the proxy may use the service's old routes."""
    row = view.revision_row(service.id, service.revision)
    if row is None or not 0 <= now_ns - row.meta.created_at_ns < _ROUTES_DELAY_NS:
        return 0
    old = view.spec(service.id, service.revision - 1)
    if old is not None and old.domains == row.spec.domains:
        return 0
    return row.meta.created_at_ns + _ROUTES_DELAY_NS - now_ns


def has_ever_answered(view: View, service: api.Service, urls: Iterable[str]) -> bool:
    """Return True if a visit has succeeded on the domain of each URL, in the service's stack."""
    missing = set(map(domain_of, urls)).difference(service.answered_domain_names)
    # A release may have moved the domain to another service, such as a new proxy.
    stack = stack_of(view.current_spec(service.id).annotations.labels) if missing else ""
    for other in view.services_of_stack(stack) if stack else ():
        missing.difference_update(other.answered_domain_names)
    return not missing
