"""List the domains as the proxy must serve them now. See docs/design/domains.md."""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache
from itertools import product

from swarm import api
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.domains import find_domain_address, find_protections
from swarm.manager.core.store.kinds import by_labelled_host, by_unnamed_host
from swarm.model.cluster.features import is_upgrading
from swarm.model.networks import proxy, routers
from swarm.model.networks.domain_requests import list_awaited_ports
from swarm.model.networks.domains import (
    has_protections,
    is_closed,
    is_domain,
    list_lost_protections,
    location_of,
    wildcard_of,
)
from swarm.model.networks.networks import ip_of
from swarm.model.services.tasks import is_desired_running, runs_as_desired
from swarm.model.services.updates import has_canary, in_progress, is_paused, writes_data
from swarm.model.time.durations import NS_PER_SECOND

# After this time, the routers know of a task's change, and the proxy's idle connections have ended.
SETTLING_NS = 3 * NS_PER_SECOND

# These are hand-written routers on port 443, each with its rule as the user has written it.
_Rules = list[tuple[routers.Router, str]]


def list_served(view: View, services: Iterable[api.Service], now_ns: int) -> list[api.ServedDomain]:
    """Return the services' domains as the proxy must serve them now."""
    everywhere = [row.id for row, _ in view.find_current(by_unnamed_host, True)]

    # Each proxy asks every second, so no service's labels are parsed twice.
    @cache
    def read_rules(service_id: str) -> _Rules:
        return _read_rules(view.current_spec(service_id))

    def find_rules(name: str) -> _Rules:
        naming = (row.id for row, _ in view.find_current(by_labelled_host, name))
        return [one for key in {*everywhere, *naming} for one in read_rules(key)]

    return [one for row in services for one in _list_of_service(view, row, now_ns, find_rules)]


def _list_of_service(
    view: View, service: api.Service, now_ns: int, find_rules: Callable[[str], _Rules]
) -> list[api.ServedDomain]:
    tasks = [one for one in view.tasks_of_service(service.id) if _is_alive(view, one)]
    shared = api.ServedDomain(
        address=ip_of(find_domain_address(view, service) or api.NetworkAddress()),
        state=_find_state(service, tasks),
        pool=_choose_pool(view, service, tasks, now_ns),
    )
    spec = view.current_spec(service.id)
    served = [api.ServedDomain(domain=one) for one in spec.domains]
    for one in served:
        name = one.domain.name
        one.MergeFrom(shared)
        if not has_protections(one.domain):
            one.domain.MergeFrom(find_protections(view, name))
        one.has_labels = any(view.find_current(by_labelled_host, name))
        one.labelled_rules.extend(sorted(_select_rules(find_rules(name), name)))
    stable = view.spec(service.id, service.stable_revision)
    if stable is not None and _serves_old_version(view, service):
        old, new = set(list_awaited_ports(stable)), set(list_awaited_ports(spec))
        for domain, before in product((one.domain for one in served), stable.domains):
            is_moved = domain.port in new - old and before.port in old - new
            # The old port may have pages that the new domain isn't meant to show.
            is_opened = any(list_lost_protections([before], [domain]))
            if location_of(domain) == location_of(before) and is_moved and not is_opened:
                domain.port, domain.protocol = before.port, before.protocol
    if stable is not None and any(task.revision != service.task_revision for task in tasks):
        _protect_old_pages(view, stable, spec, [one.domain for one in served])
    return served


def _protect_old_pages(
    view: View, stable: api.ServiceSpec, spec: api.ServiceSpec, served: Iterable[api.Domain]
) -> None:
    """Protect a domain that takes over a protected site's port, which old tasks still serve."""
    old, new = ({(e.name, e.port) for e in one.domains} for one in (stable, spec))
    moved = [(find_protections(view, name), port) for name, port in sorted(old - new) if port]
    for domain, (protections, port) in product(served, moved):
        is_new = domain.port == port and (domain.name, port) not in old
        if is_new and not (domain.open or is_closed(domain)):
            domain.passwords.update(protections.passwords)
            domain.allow.extend(protections.allow)


def _is_alive(view: View, task: api.Task) -> bool:
    return task.status.state <= api.TASK_STATE_RUNNING and not is_down(view.node(task.node_id))


def _find_state(service: api.Service, tasks: Collection[api.Task]) -> api.SiteState.ValueType:
    if any(map(runs_as_desired, tasks)):
        return api.SITE_STATE_SERVING
    is_restarting = in_progress(service) and any(map(is_desired_running, tasks))
    return api.SITE_STATE_RESTARTING if is_restarting else api.SITE_STATE_DOWN


def _choose_pool(view: View, service: api.Service, tasks: Collection[api.Task], now_ns: int) -> int:
    """Return a number for the service's present tasks, or 0 if no connection may be kept.

    A kept connection stays with its task. It would outlast a drain, and distort a canary's share.
    """
    running = [task for task in tasks if task.status.state == api.TASK_STATE_RUNNING]
    changed_at_ns = max((task.meta.updated_at_ns for task in running), default=now_ns)
    is_settled = now_ns - changed_at_ns >= SETTLING_NS and all(map(runs_as_desired, running))
    # An older agent would stop a task that still has kept connections.
    may_keep = is_settled and not has_canary(service) and not is_upgrading(view.cluster())
    return changed_at_ns if may_keep else 0


def _read_rules(spec: api.ServiceSpec) -> _Rules:
    labels = routers.lower_keys(proxy.gather_labels(spec))
    found = () if any(proxy.list_missing_steps(spec)) else routers.list_routers(spec)
    return [(r, labels[f"{r.prefix}.rule"]) for r in found if r.is_on_https and not r.is_tcp]


def _select_rules(rules: _Rules, name: str) -> Iterator[str]:
    """Yield the hand-written rules whose requests a domain must not get if their router is missing.

    A name keeps the requests of a router that protects nothing, because that may never have worked.
    """
    for router, rule in rules:
        is_above = router.priority >= len(f"Host(`{name}`)")
        if is_above and (router.middlewares or not is_domain(name)):
            is_meant = name in (*router.hosts, *map(wildcard_of, router.hosts))
            if is_meant or routers.can_match(router.rule, name):
                yield rule


def _serves_old_version(view: View, service: api.Service) -> bool:
    # After a pause, a replica with data keeps the new version.
    if service.held or (is_paused(service) and not writes_data(view.current_spec(service.id))):
        return True
    running = [task for task in view.tasks_of_service(service.id) if runs_as_desired(task)]
    return bool(running) and all(task.revision != service.task_revision for task in running)
