"""Convert the specs of version 0.4.0, whose domains were labels for Traefik.

Each port of a domain had a router and a Traefik service with a name such as shop_web-8000. Each
target of redirects had a router and a middleware with a name such as shop_web-redirect-1. The
cluster also changed all labels whenever Traefik read them. Without these changes, Traefik would
serve pages without their password. See docs/design/upgrades.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.networks import proxy
from swarm.model.networks.domains import check_domains
from swarm.model.networks.proxy import ROUTERS, SERVICES, split_list

_MIDDLEWARES = "traefik.http.middlewares."
_ROUTE_PREFIXES = ("traefik.http", "traefik.tcp")
_SWITCHES = ("traefik.enable", "traefik.swarm.lbswarm", "traefik.docker.lbswarm")
# Only the add-on of 0.4.0 has this label.
_OLD_ADDON_LABEL = f"{_MIDDLEWARES}traefik-retry-get.retry.status"
_HOST = re.compile(r"host\(\s*[`\"]([^`\"]{0,252}[^`\".])\.?[`\"]\s*\)", re.IGNORECASE)
_HOST_LIST = re.compile(rf"{_HOST.pattern}(?:\s*\|\|\s*{_HOST.pattern})*", re.IGNORECASE)
_PATH = re.compile(r"(?<!!)path(?:prefix)?\(\s*[`\"]([^`\"]*)", re.IGNORECASE)
_HAS_ONLY_WILDCARDS = re.compile(r"(host(regexp\(`|\(`\*)[^`]*`\)[ |]*)+", re.IGNORECASE)
_PROTECTING_TYPE = re.compile(r"\w+auth|ip(allow|white)list|chain|plugin")
_EXCEPT = ") && !("
# A wildcard comes after all names, but before the fallbacks, whose usual priority is 1.
_WILDCARD_PRIORITY = 2
# The work grows with the square of both. 0.4.0 also compared at most 20 routers.
_ROUTERS_MAX, _RULES_LENGTH_MAX = 20, 16 << 10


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


def spell_out(spec: api.ServiceSpec, *, with_generated: bool = True) -> api.ServiceSpec:
    """Return a copy with labels that keep their protections if Traefik reads them unchanged.

    Traefik prefers the longer rule, so a list of hosts would take /admin from the router with the
    password. So a wider router excludes that rule, and a list ranks as its shortest host.
    """
    spec = _gather_labels(spec)
    labels, generated = _lower_keys(spec.annotations.labels), set(_list_generated_routers(spec))
    rule_by_router, protected = _list_rules(spec), _list_protected_routers(spec)
    for router, rule in rule_by_router.items():
        if router in generated and not with_generated:
            continue
        narrowed = rule
        for other in protected:
            excluded = f"{_EXCEPT}{rule_by_router[other]})"
            if excluded not in rule and _is_bypass(labels, router, other, router in protected):
                narrowed = f"({narrowed}{excluded}"
        spec.annotations.labels[_find_key(spec, f"{router}.rule")] = narrowed
        priority = len(_HOST_LIST.sub(_pick_shortest_host, rule)) - (router in generated)
        if _HAS_ONLY_WILDCARDS.fullmatch(rule):
            priority = _WILDCARD_PRIORITY
        elif router in protected and router not in generated:
            continue  # Its whole length keeps it above the domains.
        if priority != len(narrowed) and f"{router.lower()}.priority" not in labels:
            spec.annotations.labels[f"{router}.priority"] = str(priority)
    return spec


def list_bypasses(spec: api.ServiceSpec) -> Iterator[tuple[str, str]]:
    """Yield each router that outranks a protected one with its pages, and that one's name.

    0.4.0 has prevented this, so a file from that time may rely on it.
    """
    labels, rule_by_router = _lower_keys(spec.annotations.labels), _list_rules(spec)
    protected = [] if has_old_domains(spec) else _list_protected_routers(spec)

    def rank(router: str) -> float:
        priority = labels.get(f"{router.lower()}.priority", "")
        return float(priority) if priority.isdecimal() else len(rule_by_router[router])

    for other, (router, rule) in product(protected, rule_by_router.items()):
        hosts = set(_HOST.findall(rule_by_router[other]))
        is_near = _EXCEPT not in rule and not (hosts and hosts.isdisjoint(_HOST.findall(rule)))
        is_above = is_near and rank(router) >= rank(other)
        if is_above and _is_bypass(labels, router, other, router in protected):
            yield router.removeprefix(ROUTERS), other.removeprefix(ROUTERS)


def convert_domains(old: api.ServiceSpec, others: Sequence[api.ServiceSpec]) -> api.ServiceSpec:
    """Return a copy in which domains replace the generated routers. Its tasks stay the same.

    A domain gets its router's middlewares, whose labels stay. Return `old` if a router has settings
    that no domain can have. `others` are all services, which may use this one's names and ports.
    """
    if not _is_small(old) or has_old_addon(others):
        return old
    spec, routers = spell_out(old, with_generated=False), list(_list_generated_routers(old))
    try:
        domains = [domain for router in routers for domain in _take_domains(spec, router)]
        spec.domains.extend(sorted(domains, key=lambda domain: domain.name))
        check_domains(spec)
        proxy.check_labels(hide_converted_labels(spec))
    except ValueError:
        return old
    others = [one for one in others if one.annotations.name != spec.annotations.name]
    if {one.name for one in domains} & {one.name for other in others for one in other.domains}:
        return old
    names = {router.removeprefix(ROUTERS).lower() for router in routers}
    unused = {*_SWITCHES, *(f"{SERVICES}{name}.loadbalancer.server.port" for name in names)}
    own, _ = proxy.list_proxy_labels(spec)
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
        if served and all(list(one.middlewares) == split_list(value) for one in served):
            del labels[key]
    return spec


def _gather_labels(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy with the routes of its container's labels, and with protected `www` names."""
    spec = copy_with(spec)
    spec.annotations.labels.update(_list_container_routes(spec))
    rule_by_router, generated = _list_rules(spec), list(_list_generated_routers(spec))
    twin_by_host: dict[str, str] = {}
    for router in (one for one in generated if "-redirect-" not in one):
        hosts: set[str] = set(_HOST.findall(rule_by_router[router]))
        for host in (one for one in hosts if f"www.{one}" in hosts):
            twin_by_host |= {host: f"www.{host}", f"www.{host}": host}
    for router in (one for one in _list_protected_routers(spec) if one not in generated):
        rule = _add_twins(rule_by_router[router], twin_by_host)
        spec.annotations.labels[_find_key(spec, f"{router}.rule")] = rule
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
    name, labels = router.removeprefix(ROUTERS), spec.annotations.labels
    options = _take_options(spec, router)
    rule, middlewares = options.pop("rule", ""), split_list(options.pop("middlewares", ""))
    if options.get("service") == "noop@internal":
        redirect = _take_options(spec, _MIDDLEWARES + name).get("redirectregex.replacement", "")
        template = api.Domain(redirect=redirect.removeprefix("https://"))
        is_plain = middlewares == [name] and options.keys() == {"service", "tls"}
    else:
        template = api.Domain(port=int(name.rpartition("-")[2]), middlewares=middlewares)
        target = _take_options(copy_with(spec), SERVICES + name)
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


def _list_rules(spec: api.ServiceSpec) -> dict[str, str]:
    """Map each HTTP router, as the beginning of its labels, to its rule."""
    labels = sorted(spec.annotations.labels.items())
    routers = (one for one in labels if one[0].lower().startswith(ROUTERS))
    return {key[: -len(".rule")]: rule for key, rule in routers if key.lower().endswith(".rule")}


def _is_small(spec: api.ServiceSpec) -> bool:
    labels = (one for each in proxy.list_proxy_labels(spec) for one in each.items())
    rules = [value for key, value in labels if key.lower().endswith(".rule")]
    return len(rules) <= _ROUTERS_MAX and sum(map(len, rules)) <= _RULES_LENGTH_MAX


def _list_protected_routers(spec: api.ServiceSpec) -> list[str]:
    """Return the routers with a middleware that may refuse a visitor, or that we can't see."""
    labels = _lower_keys(spec.annotations.labels)
    defined = [key.split(".")[3:5] for key in labels if key.startswith(_MIDDLEWARES)]
    protecting = {one[0] for one in defined if _PROTECTING_TYPE.fullmatch(one[-1])}
    harmless = {"https-redirect", *(one[0] for one in defined)} - protecting

    def is_protected(router: str) -> bool:
        names = split_list(labels.get(f"{router.lower()}.middlewares", "").lower())
        return any(name.removesuffix("@swarm") not in harmless for name in names)

    return list(filter(is_protected, _list_rules(spec))) if _is_small(spec) else []


def _is_bypass(labels: Mapping[str, str], router: str, other: str, is_protected: bool) -> bool:
    """Return True if a router could take requests that are meant for the protected `other`."""
    rule, other_rule = (labels[f"{one.lower()}.rule"] for one in (router, other))
    path, other_path = (
        min(_PATH.findall(one.partition(_EXCEPT)[0]), default="/") for one in (rule, other_rule)
    )
    points, other_points = (labels.get(f"{one.lower()}.entrypoints") for one in (router, other))
    if (points == "http") != (other_points == "http") or not other_path.startswith(path):
        return False
    # A further condition, such as the office's address, is an exception that the user has chosen.
    is_exception = rule.startswith(f"{other_rule} && ClientIP")
    return path != other_path or not (is_protected or is_exception)


def _find_key(spec: api.ServiceSpec, key: str) -> str:
    return min(one for one in spec.annotations.labels if one.lower() == key.lower())


def _list_generated_routers(spec: api.ServiceSpec) -> Iterator[str]:
    for router in _list_rules(spec):
        if re.fullmatch(rf"{_name_router(spec)}(-redirect)?-[0-9]{{1,5}}", router, re.IGNORECASE):
            yield router


def _name_router(spec: api.ServiceSpec) -> str:
    """Return a regular expression for the beginning of each generated router's labels."""
    return re.escape(ROUTERS + spec.annotations.name.replace(".", "-"))


def _pick_shortest_host(hosts: re.Match[str]) -> str:
    return min((found[0] for found in _HOST.finditer(hosts[0])), key=len)


def _lower_keys(labels: Mapping[str, str]) -> dict[str, str]:
    return {key.lower(): value for key, value in labels.items()}
