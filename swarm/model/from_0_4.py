"""Convert the specs of version 0.4.0, whose domains were labels for Traefik.

Each port of a domain had a router and a Traefik service with a name such as shop_web-8000. Each
target of redirects had a router and a middleware with a name such as shop_web-redirect-1. The
cluster also changed all labels whenever Traefik read them. Without these changes, Traefik would
serve pages without their password. See docs/design/upgrades.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.networks import proxy
from swarm.model.networks.domains import check_domains

_ROUTERS = "traefik.http.routers."
_SERVICES = "traefik.http.services."
_MIDDLEWARES = "traefik.http.middlewares."
_ROUTE_PREFIXES = ("traefik.http", "traefik.tcp")
_SWITCHES = ("traefik.enable", "traefik.swarm.lbswarm", "traefik.docker.lbswarm")
# Only the add-on of 0.4.0 has this label.
_OLD_ADDON_LABEL = f"{_MIDDLEWARES}traefik-retry-get.retry.status"
_HOST = re.compile(r"host\(\s*[`\"]([^`\"]{1,253}?)\.?[`\"]\s*\)", re.IGNORECASE)
_HOST_LIST = re.compile(rf"{_HOST.pattern}(?:\s*\|\|\s*{_HOST.pattern})*", re.IGNORECASE)
# A wildcard comes after all names, but before the fallbacks, whose usual priority is 1.
_WILDCARD_PRIORITY = 2


def has_old_domains(spec: api.ServiceSpec) -> bool:
    return not spec.domains and any(_list_generated_routers(spec))


def has_old_addon(specs: Iterable[api.ServiceSpec]) -> bool:
    return any(_OLD_ADDON_LABEL in spec.annotations.labels for spec in specs)


def spell_out_all(specs: Sequence[api.ServiceSpec]) -> None:
    """Give a list of all services the labels that Traefik must read until they are converted."""
    is_all = has_old_addon(specs)
    for spec in specs:
        if is_all or has_old_domains(spec) or _list_container_routes(spec):
            spec.CopyFrom(spell_out(spec))


def spell_out(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy with labels that keep their protections if Traefik reads them unchanged.

    Traefik prefers the longer rule, so a list of hosts would take /admin from the router with the
    password. Such a list therefore counts as its shortest host, and a router for whole sites ranks
    below those that have middlewares.
    """
    spec = _gather_labels(spec)
    labels, generated = _lower_keys(spec.annotations.labels), set(_list_generated_routers(spec))
    protected = _list_protected_routers(spec)
    for router, rule in _list_rules(spec):
        if router in protected or f"{router.lower()}.priority" in labels:
            continue
        priority = len(_HOST_LIST.sub(_pick_shortest_host, rule))
        if _HOST_LIST.fullmatch(rule):
            priority = min([priority, *map(len, protected.values())]) - 1
        if router in generated:
            priority = _WILDCARD_PRIORITY if "*" in rule else priority - 1
        if router in generated or protected or "||" in rule:
            spec.annotations.labels[f"{router}.priority"] = str(priority)
    return spec


def convert_domains(spec: api.ServiceSpec, others: Iterable[api.ServiceSpec]) -> api.ServiceSpec:
    """Return a copy in which domains replace the generated routers. Its tasks stay the same.

    A domain gets its router's middlewares, whose labels stay. If a router has settings that no
    domain can have, all routers stay. `others` may send requests to this service's ports.
    """
    gathered = _gather_labels(spec)
    spec, routers = copy_with(gathered), list(_list_generated_routers(gathered))
    try:
        domains = [domain for router in routers for domain in _take_domains(spec, router)]
        spec.domains.extend(sorted(domains, key=lambda domain: domain.name))
        check_domains(spec)
        proxy.check_labels(hide_converted_labels(spec))
    except ValueError:
        return gathered
    names = {router.removeprefix(_ROUTERS).lower() for router in routers}
    unused = {*_SWITCHES, *(f"{_SERVICES}{name}.loadbalancer.server.port" for name in names)}
    own, _ = proxy.list_proxy_labels(spec)
    others = (one for one in others if one.annotations.name != spec.annotations.name)
    if unused >= _lower_keys(own).keys() and names.isdisjoint(_list_used_services(others)):
        for key in own:
            del spec.annotations.labels[key]
    return spec


def hide_converted_labels(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy without the container's labels whose middlewares the domains have taken over.

    The stored spec keeps these labels, because removing them would replace its tasks.
    """
    spec = copy_with(spec)
    labels, router = spec.task.container.labels, _name_router(spec)
    for key, value in list(labels.items()):
        found = re.fullmatch(rf"{router}-([0-9]{{1,5}})\.middlewares", key, re.IGNORECASE)
        served = [one for one in spec.domains if found and one.port == int(found[1])]
        if served and all(list(one.middlewares) == _split_list(value) for one in served):
            del labels[key]
    return spec


def _gather_labels(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy with the routes of its container's labels, and with protected `www` names."""
    spec = copy_with(spec)
    labels = spec.annotations.labels
    labels.update(_list_container_routes(spec))
    rule_by_router, generated = dict(_list_rules(spec)), list(_list_generated_routers(spec))
    sites = [_HOST.findall(rule_by_router[one]) for one in generated if "-redirect-" not in one]
    twins = [(host, f"www.{host}") for hosts in sites for host in hosts if f"www.{host}" in hosts]
    twin_by_host = dict([*twins, *(pair[::-1] for pair in twins)])
    key_by_lower = {key.lower(): key for key in labels}
    for router, rule in _list_protected_routers(spec).items():
        labels[key_by_lower[f"{router.lower()}.rule"]] = _add_twins(rule, twin_by_host)
    return spec


def _list_container_routes(spec: api.ServiceSpec) -> dict[str, str]:
    """Return the container's labels that 0.4.0 has added to those of the service."""
    own = _lower_keys(spec.annotations.labels)
    if spec.domains or not proxy.is_enabled(own):
        return {}
    labels = spec.task.container.labels
    keys = (key for key in sorted(labels) if key.lower().startswith(_ROUTE_PREFIXES))
    return {key: labels[key] for key in keys if key.lower() not in own}


def _add_twins(rule: str, twin_by_host: Mapping[str, str]) -> str:
    def add_twin(found: re.Match[str]) -> str:
        twin = twin_by_host.get(found[1].lower())
        return f"({found[0]} || Host(`{twin}`))" if twin and f"`{twin}`" not in rule else found[0]

    return _HOST.sub(add_twin, rule)


def _take_domains(spec: api.ServiceSpec, router: str) -> list[api.Domain]:
    """Remove a generated router's labels, and return its domains. Raise ValueError."""
    name, labels = router.removeprefix(_ROUTERS), spec.annotations.labels
    options = _take_options(spec, router)
    rule, middlewares = options.pop("rule"), _split_list(options.pop("middlewares", ""))
    if options.get("service") == "noop@internal":
        redirect = _take_options(spec, _MIDDLEWARES + name).get("redirectregex.replacement", "")
        template = api.Domain(redirect=redirect.removeprefix("https://"))
        is_plain = middlewares == [name] and options.keys() == {"service", "tls"}
    else:
        template = api.Domain(port=int(name.rpartition("-")[2]), middlewares=middlewares)
        target = _take_options(copy_with(spec), _SERVICES + name)
        is_plain = options == {"service": name, "tls": "true"}
        is_plain &= target == {"loadbalancer.server.port": str(template.port)}
    if not (is_plain and proxy.is_enabled(labels) and _HOST_LIST.fullmatch(rule)):
        raise ValueError(f"No domain can replace the router {name}.")
    return [copy_with(template, name=host.lower()) for host in _HOST.findall(rule)]


def _take_options(spec: api.ServiceSpec, prefix: str) -> dict[str, str]:
    """Remove the labels of a router, a service or a middleware, and return them by option."""
    labels = spec.annotations.labels
    keys = [key for key in sorted(labels) if key.lower().startswith(f"{prefix.lower()}.")]
    return {key[len(prefix) + 1 :].lower(): labels.pop(key) for key in keys}


def _list_used_services(specs: Iterable[api.ServiceSpec]) -> Iterator[str]:
    for labels in (one for spec in specs for one in proxy.list_proxy_labels(spec)):
        used = (value for key, value in labels.items() if key.lower().endswith(".service"))
        yield from (name.lower().removesuffix("@swarm") for name in used)


def _list_rules(spec: api.ServiceSpec) -> list[tuple[str, str]]:
    """Return each HTTP router, as the beginning of its labels, with its rule."""
    labels = sorted(spec.annotations.labels.items())
    routers = (one for one in labels if one[0].lower().startswith(_ROUTERS))
    return [(key[: -len(".rule")], rule) for key, rule in routers if key.lower().endswith(".rule")]


def _list_protected_routers(spec: api.ServiceSpec) -> dict[str, str]:
    """Map each hand-written router that has middlewares to its rule."""
    labels, generated = _lower_keys(spec.annotations.labels), set(_list_generated_routers(spec))
    own = ((router, rule) for router, rule in _list_rules(spec) if router not in generated)
    return {router: rule for router, rule in own if f"{router.lower()}.middlewares" in labels}


def _list_generated_routers(spec: api.ServiceSpec) -> Iterator[str]:
    for router, _ in _list_rules(spec):
        if re.fullmatch(rf"{_name_router(spec)}(-redirect)?-[0-9]{{1,5}}", router, re.IGNORECASE):
            yield router


def _name_router(spec: api.ServiceSpec) -> str:
    """Return a regular expression for the beginning of each generated router's labels."""
    return re.escape(_ROUTERS + spec.annotations.name.replace(".", "-"))


def _pick_shortest_host(hosts: re.Match[str]) -> str:
    return min((found[0] for found in _HOST.finditer(hosts[0])), key=len)


def _lower_keys(labels: Mapping[str, str]) -> dict[str, str]:
    return {key.lower(): value for key, value in labels.items()}


def _split_list(text: str) -> list[str]:
    return text.replace(",", " ").split()
