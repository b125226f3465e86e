"""Find the change that would open a way around a domain's protection (docs/design/domains.md).

Requests and automatic rollbacks pass this one check. It refuses only what is new, so a service from
an older release keeps running and can be updated.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import Domains, list_services_with_domains
from swarm.manager.core.store.kinds import by_labelled_host, by_unnamed_host
from swarm.model.messages import copy_with
from swarm.model.networks import entrances
from swarm.model.networks.domains import (
    is_closed,
    list_lost_protections,
    location_of,
    protections_of,
    wildcard_of,
)
from swarm.model.networks.proxy import list_proxy_labels
from swarm.model.networks.routers import Router, can_match, list_routers
from swarm.model.quoting import quote_yaml
from swarm.model.services.settings import OPEN_ROUTERS
from swarm.model.text import capitalize, join_names

# The proxy prefers a domain to a router with this priority. A wildcard's route is one lower.
_FALLBACK_PRIORITY = 2


@dataclass(frozen=True, slots=True)
class Fault:
    """Two faults are equal if a change has only moved one to another port of its container."""

    name: str
    key: tuple[object, ...]
    problem: str = field(compare=False)
    remedy: str = field(compare=False)
    # True if strangers get pages of the domain.
    is_bypass: bool = field(default=True, compare=False)


def find_new_fault(view: View, spec_by_id: Mapping[str, api.ServiceSpec]) -> Fault | None:
    """Return the first fault that these specs would add. A removed service has an empty spec."""
    changed = {
        key: spec
        for key, spec in spec_by_id.items()
        if _list_inputs(spec) != _list_inputs(view.current_spec(key))
    }
    if not changed:
        return None
    before, after = Domains(view), Domains(view, changed)
    covered = [found for name in list_changed_names(after) for found in before.list_covered(name)]
    for name in sorted({one.name for _, one in covered}):
        if fault := _find_opened_paths(before, after, name):
            return fault
    service_ids = sorted({*changed, *(key for key, _ in covered)})
    names = {one.name for key in service_ids for one in after.spec_of(key).domains}
    for key, spec in changed.items():
        for router in set(list_routers(spec)).difference(list_routers(view.current_spec(key))):
            rows = list_services_with_domains(view) if router.takes_unnamed_hosts else ()
            names.update(router.hosts, *(row.domain_names for row in rows))
    found = list(_list_faults(after, service_ids, sorted(names)))
    known = set(_list_faults(before, service_ids, sorted(names)) if found else ())
    return next((fault for fault in found if fault not in known), None)


def list_changed_names(after: Domains) -> list[str]:
    """Return the names that gain, lose or change an entry."""
    names: set[str] = set()
    for key, spec in after.changed.items():
        old, new = after.view.current_spec(key).domains, spec.domains
        names.update(one.name for one in (*old, *new) if (one in old) != (one in new))
    return sorted(names)


def list_bypasses(view: View, names: Collection[str]) -> list[Fault]:
    """Return the ways in which strangers get the pages of these names now."""
    stored = Domains(view)
    service_ids = sorted({key for name in names for key, _ in stored.list_entries(name)})
    running = Domains(view, {key: _with_ports_of_tasks(view, key) for key in service_ids})
    faults = _list_faults(running, service_ids, names)
    return [fault for fault in faults if fault.is_bypass and fault.name in names]


def _with_ports_of_tasks(view: View, service_id: str) -> api.ServiceSpec:
    """Return the spec with the host ports of older tasks, which close only when those stop."""
    spec = copy_with(view.current_spec(service_id))
    for revision in sorted({task.revision for task in view.running_tasks(service_id)}):
        ports = (view.spec(service_id, revision) or spec).endpoint.ports
        known = {(p.published_port, p.host_ip, p.target_port) for p in spec.endpoint.ports}
        older = [p for p in ports if (p.published_port, p.host_ip, p.target_port) not in known]
        spec.endpoint.ports.extend(p for p in older if p.publish_mode == api.PUBLISH_MODE_HOST)
    return spec


def _list_inputs(spec: api.ServiceSpec) -> tuple[object, ...]:
    labels = list_proxy_labels(spec)
    ports = spec.endpoint.ports if spec.domains or any(labels) else ()
    open_routers = spec.annotations.labels.get(OPEN_ROUTERS.label)
    return list(spec.domains), list(ports), labels, open_routers


def _find_opened_paths(before: Domains, after: Domains, name: str) -> Fault | None:
    """Return a fault if paths lose their protection, although no entry's own lines say so."""
    old, new = before.find_protections(name), after.find_protections(name)
    entries = [one for _, one in after.list_entries(name)]
    paths = {one.path for _, one in before.list_entries(name)}
    left = [location_of(one) for one in entries if one.path in paths]
    if not left or is_closed(new) or any(one.open for one in entries):
        return None
    for _, lost in list_lost_protections([old], [new]):
        declaring = before.list_declaring(name)
        for source in declaring:
            now = (one for _, one in after.list_entries(source.name) if one.path == source.path)
            if any(protections_of(one) != old for one in now):
                return None
        return Fault(
            name,
            (),
            f"{join_names(sorted(left))} would lose {lost}, which is declared only for "
            f"{location_of(declaring[0])}.",
            "Give that protection to a remaining path first, or remove these paths too. If they "
            "are meant to be open, deploy them with `open: true` and without the protection.",
        )
    return None


def _list_faults(
    domains: Domains, service_ids: Collection[str], names: Collection[str]
) -> Iterator[Fault]:
    yield from _list_shared_hosts(domains, names)
    find_protections = cache(domains.find_protections)
    for spec in map(domains.spec_of, service_ids):
        service = spec.annotations.name
        for one, protected in entrances.list_bypasses(spec, find_protections):
            yield Fault(
                min(protected.hosts or one.hosts, default=""),
                (service, one.title, protected.title, protected.is_closed),
                f"{capitalize(one.title)} leads to port {one.port} of {service}, and skips the "
                f"protection of {protected.title}.",
                one.remedy,
            )


def _list_shared_hosts(domains: Domains, names: Collection[str]) -> Iterator[Fault]:
    """Yield a fault for each hand-written router that can take a domain's visitors."""
    view = domains.view

    @cache
    def routers_of(service_id: str) -> list[Router]:
        return list_routers(domains.spec_of(service_id))

    everywhere = [row.id for row, _ in view.find_current(by_unnamed_host, True)]
    everywhere += filter(routers_of, domains.changed)
    for name in (name for name in names if domains.list_entries(name)):
        domain = entrances.describe_domain(api.Domain(name=name), domains.find_protections(name))
        naming = (row.id for row, _ in view.find_current(by_labelled_host, name))
        for key in sorted({*everywhere, *naming}):
            spec = domains.spec_of(key)
            for router in (one for one in routers_of(key) if _takes_visitors(one, name)):
                pair = spec.annotations.name, router.name
                problem = (
                    f"{name} is in x-domains, but the router {router.name} in the labels of "
                    f"{spec.annotations.name} can take its visitors too."
                )
                remedy = _advise_on_router(router, name)
                yield Fault(name, pair, problem, remedy, is_bypass=False)
                if entrances.describe_router(spec, router).skips(domain):
                    yield Fault(name, (*pair, domain.is_closed), problem, remedy)


def _takes_visitors(router: Router, name: str) -> bool:
    is_above = router.is_tcp or router.priority > _fallback_priority_of(name)
    is_near = name in router.hosts or (router.takes_unnamed_hosts and is_above)
    return is_near and can_match(router.rule, name)


def _fallback_priority_of(name: str) -> int:
    return _FALLBACK_PRIORITY - (name == wildcard_of(name))


def _advise_on_router(router: Router, name: str) -> str:
    if name not in router.hosts:
        option = "entrypoints=NAME" if router.is_tcp else f"priority={_fallback_priority_of(name)}"
        return f"Name its own hosts in its rule, or add the label {router.prefix}.{option}."
    if router.is_tcp:
        return f"Give the router another host, or remove {name} from x-domains."
    if router.middlewares:
        return (
            "If its middleware were missing, the domain would serve its pages to everybody. Remove "
            f"the labels {router.prefix}.*, and give the domain `passwords`, `allow` or "
            f"`middlewares`. Or remove {name} from x-domains, and write routers for all its paths."
        )
    entry = f"{name}{router.path}:{router.port or 'PORT'}"
    return (
        f"Replace the labels {router.prefix}.* with `x-domains: [{quote_yaml(entry)}]`. Or "
        f"remove {name} from x-domains, and write routers for all its paths and middlewares."
    )
