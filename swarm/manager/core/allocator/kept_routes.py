"""Give the specs that a rollback restores today's domains and protections.

Only a deployment lifts a protection. So a domain stays as it is, and only its target goes back with
the code. See docs/design/domains.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.allocator.protections import find_new_fault
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import Domains
from swarm.manager.core.store.kinds import by_labelled_host
from swarm.model.messages import copy_with
from swarm.model.networks import domains, proxy, routers
from swarm.model.networks.domains import has_protections, location_of
from swarm.model.networks.entrances import describe_port, is_exposed, list_exposed_ports
from swarm.model.services.settings import OPEN_ROUTERS
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import join_names

# Maps a service's name to its spec.
_Specs = Mapping[str, api.ServiceSpec]
_TARGET_OPTIONS = (".loadbalancer.server.port", ".loadbalancer.server.scheme")
_NO_SPEC = api.ServiceSpec()


def keep_present_routes(
    view: View, services: Collection[api.Service], earlier: _Specs
) -> tuple[dict[str, api.ServiceSpec], str]:
    """Return the specs that replace `services`, and sentences on how they differ from `earlier`.

    Raise FailedPrecondition if the old code can't run without a way around a protection.
    """
    present = {row.name: view.current_spec(row.id) for row in services}
    restored = {name: copy_with(spec) for name, spec in earlier.items()}
    _place_domains(present, earlier, restored)
    for name, spec in restored.items():
        if _must_keep_labels(view, present.get(name, _NO_SPEC), earlier[name], spec):
            _keep_labels(present.get(name, _NO_SPEC), spec)
    withheld = [
        title
        for name, spec in restored.items()
        for title in _withhold_ports(view, present, restored, earlier[name], spec)
    ]
    id_by_name = {row.name: row.id for row in services}
    _check_safe(view, {id_by_name.get(n, n): restored.get(n, _NO_SPEC) for n in present | restored})
    return restored, " ".join(_describe_differences(earlier, restored, withheld))


def keep_routes_of_service(
    view: View, service: api.Service, earlier: api.ServiceSpec
) -> tuple[api.ServiceSpec, str]:
    """Do what `keep_present_routes` does, for the rollback of one service."""
    restored, note = keep_present_routes(view, [service], {service.name: earlier})
    return restored[service.name], note


def _list_entries(specs: _Specs) -> list[tuple[str, api.Domain]]:
    return [(name, one) for name, spec in specs.items() for one in spec.domains]


def _place_domains(present: _Specs, earlier: _Specs, restored: _Specs) -> None:
    """Give each present entry to the service and the port that served it earlier.

    A newer entry follows another one for the same port. Otherwise it stays with its service, and
    gets the port of the entry that it has replaced.
    """
    target_by_location = {location_of(e): (name, e) for name, e in _list_entries(earlier) if e.port}
    entries = _list_entries(present)
    target_by_port = {
        (name, one.port): target_by_location[location_of(one)]
        for name, one in entries
        if location_of(one) in target_by_location
    }
    placed: list[tuple[str, api.Domain]] = []
    for name, one in (pair for pair in entries if pair[1].port):
        found = target_by_location.get(location_of(one), target_by_port.get((name, one.port)))
        holder, old = found or (name, _find_replaced(present, earlier, name, one))
        if old is not None:
            target = {"port": old.port, "protocol": old.protocol, "skips_checks": old.skips_checks}
            placed.append((holder, copy_with(one, **target)))
        elif name in earlier:
            known = {old.port for old in earlier[name].domains if not old.skips_checks}
            placed.append((name, copy_with(one, skips_checks=one.port not in known)))
    for name, one in (pair for pair in entries if pair[1].redirect):
        holders = [holder for holder, other in placed if other.port and other.name == one.redirect]
        placed += [(name if name in holders else holders[0], copy_with(one))] if holders else []
    domains.hand_down_protections((one for _, one in entries), [one for _, one in placed])
    order = {location_of(one): number for number, (_, one) in enumerate(entries)}
    for spec in restored.values():
        spec.ClearField("domains")
    for holder, one in sorted(placed, key=lambda pair: order[location_of(pair[1])]):
        restored[holder].domains.append(one)


def _find_replaced(
    present: _Specs, earlier: _Specs, name: str, entry: api.Domain
) -> api.Domain | None:
    """Return the service's old entry that served a newer entry's pages on another port.

    That is a shorter path of the same name. Or the service has one site, which was renamed.
    """
    old = [one for one in earlier.get(name, _NO_SPEC).domains if one.port]
    if entry.strip_path or any(one.port == entry.port for one in old):
        return None
    wider = (e for e in old if e.name == entry.name and entry.path.startswith(f"{e.path}/"))
    if found := max(wider, key=lambda one: len(one.path), default=None):
        return None if found.strip_path or found.open > entry.open else found
    now = [one for one in present[name].domains if one.port]
    has_one_site = all(len({one.port for one in entries}) == 1 for entries in (old, now))
    names, today = {one.name for one in old}, [one for _, one in _list_entries(present)]
    if (
        not has_one_site
        or any(e.path for e in old)
        or any(e.port for e in today if e.name in names)
    ):
        return None
    # Pages that were protected must not appear under a name that is open.
    was_protected = any(has_protections(e) for _, e in _list_entries(earlier) if e.name in names)
    is_protected = any(has_protections(e) for e in today if e.name == entry.name)
    return old[0] if is_protected or not was_protected else None


def resume_checks(spec: api.ServiceSpec, old_spec: api.ServiceSpec) -> None:
    """Switch on the checks that a rollback has switched off, if the spec has another image."""
    old, new = (one.task.container.image.partition("@")[0] for one in (old_spec, spec))
    for domain in spec.domains if old != new else ():
        domain.skips_checks = False


def _must_keep_labels(
    view: View, present: api.ServiceSpec, earlier: api.ServiceSpec, restored: api.ServiceSpec
) -> bool:
    """Return True if the old labels for a proxy could lift a protection, or meet a domain.

    Other labels go back, as in Docker.
    """
    if present.domains or earlier.domains or restored.domains or routers.may_protect(present):
        return True
    stored = Domains(view)
    if any(stored.list_entries(host) for host in proxy.list_labelled_hosts(earlier)):
        return True
    # A protected router may have moved to another service.
    return any(
        host in other.hosts and other.middlewares and f"{old.path}/".startswith(f"{other.path}/")
        for old in routers.list_routers(earlier)
        if old.is_on_https and not old.middlewares
        for host in old.hosts
        for _, row in view.find_current(by_labelled_host, host)
        for other in routers.list_routers(row.spec)
    )


def _keep_labels(present: api.ServiceSpec, spec: api.ServiceSpec) -> None:
    """Give a spec the present labels for proxies. Only their ports stay as they were."""
    owners = (spec.annotations, spec.task.container)
    pairs = zip(proxy.list_proxy_labels(spec), proxy.list_proxy_labels(present), strict=True)
    for owner, (old, kept) in zip(owners, pairs, strict=True):
        for key in old.keys() - kept.keys():
            del owner.labels[key]
        for key, value in kept.items():
            is_target = key.lower().endswith(_TARGET_OPTIONS)
            owner.labels[key] = old.get(key, value) if is_target else value
    spec.annotations.labels.pop(OPEN_ROUTERS.label, None)
    if (open_routers := present.annotations.labels.get(OPEN_ROUTERS.label)) is not None:
        spec.annotations.labels[OPEN_ROUTERS.label] = open_routers
    joined = {one.network_name or one.network_id for one in spec.task.networks}
    if routers.list_routers(spec) and proxy.PUBLIC_NETWORK not in joined:
        networks = present.task.networks
        spec.task.networks.extend(n for n in networks if n.network_name == proxy.PUBLIC_NETWORK)


def _withhold_ports(
    view: View, present: _Specs, restored: _Specs, earlier: api.ServiceSpec, spec: api.ServiceSpec
) -> list[str]:
    """Remove the old ports that could lead past a protection, and return their titles."""
    if not list_exposed_ports(spec):
        return []
    stored, old = Domains(view), present.get(spec.annotations.name, _NO_SPEC)

    def list_protected(entries: Iterable[api.Domain]) -> list[api.Domain]:
        return [e for e in entries if e.port and has_protections(stored.find_protections(e.name))]

    def list_targets(one: api.ServiceSpec) -> set[int]:
        guarded = (router for router in routers.list_routers(one) if router.middlewares)
        return {e.port for e in (*list_protected(one.domains), *guarded)} - {0}

    targets, old_targets = list_targets(spec), list_targets(old)
    kept = {location_of(one) for _, one in _list_entries(restored)}
    gone = list_protected(e for _, e in _list_entries(present) if location_of(e) not in kept)
    # An earlier rollback may have removed the protected service already.
    gone += (e for e in _list_deployed_protections(view, spec) if location_of(e) not in kept)
    # If the old code had no such route, any of its ports may serve the protected pages.
    known = [*(e for e in earlier.domains if not e.skips_checks), *routers.list_routers(earlier)]
    is_unknown = not targets <= {one.port for one in known}
    port_by_title = {describe_port(port).title: port for port in list_exposed_ports(old)}
    ports, withheld = list[api.PortConfig](), list[str]()
    for port in spec.endpoint.ports:
        now = port_by_title.get(title := describe_port(port).title)
        if is_exposed(port) and port.target_port in targets:
            is_safe = now is not None and now.target_port in old_targets
            port.open = now is not None and now.open
        elif is_exposed(port) and is_unknown:
            is_safe = now is not None and (now.open or now.target_port == port.target_port)
        else:
            is_safe = now is not None or not (gone and is_exposed(port))
        if is_safe:
            ports.append(copy_with(port))
        else:
            withheld.append(title)
    del spec.endpoint.ports[:]
    spec.endpoint.ports.extend(ports)
    return withheld


def _list_deployed_protections(view: View, spec: api.ServiceSpec) -> list[api.Domain]:
    """Return the protected entries of the stack's last deployment, if other releases followed."""
    releases = view.releases_of(stack_of(spec.annotations.labels))
    deployed = [one for one in releases if not (one.rollback_to or one.updated_service)][-1:]
    entries = (entry for one in deployed if one != releases[-1] for entry in one.services)
    specs = filter(None, (view.spec(entry.service_id, entry.revision) for entry in entries))
    return [domain for one in specs for domain in one.domains if has_protections(domain)]


def _check_safe(view: View, spec_by_id: Mapping[str, api.ServiceSpec]) -> None:
    problem = ""
    try:
        for spec in spec_by_id.values():
            domains.check_domains(spec)
    except ValueError as error:
        problem = str(error)
    if not problem and (fault := find_new_fault(view, spec_by_id)):
        problem = fault.problem
    if problem:
        raise FailedPrecondition(
            f"The old version doesn't fit today's domains, which a rollback keeps. {problem} "
            "Deploy the old version with the domains that it should have."
        )


def _describe_differences(
    earlier: _Specs, restored: _Specs, withheld: Sequence[str]
) -> Iterator[str]:
    old, new = ({location_of(e): e for _, e in _list_entries(one)} for one in (earlier, restored))
    kept = [key for key in sorted(old | new) if key in new and old.get(key) != new[key]]
    kept += (
        f"the proxy's labels of {name}"
        for name, spec in restored.items()
        if proxy.list_proxy_labels(spec) != proxy.list_proxy_labels(earlier[name])
    )
    absent = [*sorted(old.keys() - new.keys()), *withheld]
    if not (kept or absent):
        return
    yield "Only a deployment changes domains and their protections."
    if kept:
        yield f"The rollback keeps today's settings for {join_names(kept)}."
    if absent:
        yield f"The rollback doesn't bring back {join_names(absent)}."
    for key in sorted(old.keys() & new.keys()):
        for _, lost in domains.list_lost_protections([old[key]], [new[key]]):
            yield f"The old version had {lost} for {key}."
            return
