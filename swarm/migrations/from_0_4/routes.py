"""Write out the routes that 0.4.0 computed whenever Traefik read a service's labels.

It ranked the routers, kept wider rules away from protected ones, and gave a protected path to the
`www` name too. Without that, Traefik would serve pages without their password.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import product

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.networks import routers
from swarm.model.networks.proxy import ROUTERS, gather_labels, is_enabled
from swarm.model.networks.routers import EXCEPT, HOST, MIDDLEWARES, Labels

HOST_LIST = re.compile(rf"{HOST.pattern}(?:\s*\|\|\s*{HOST.pattern})*", re.IGNORECASE)
_HAS_ONLY_WILDCARDS = re.compile(r"(host(regexp\(`|\(`\*)[^`]*`\)[ |]*)+", re.IGNORECASE)
# A wildcard comes after all names, but before the fallbacks, whose usual priority is 1.
_WILDCARD_PRIORITY = 2


def is_old_proxy(spec: api.ServiceSpec) -> bool:
    """Return True for the Traefik of 0.4.0's add-on, which serves only labels."""
    return f"{MIDDLEWARES}traefik-retry-get.retry.status" in spec.annotations.labels


def _name_routers(spec: api.ServiceSpec) -> str:
    return re.escape(ROUTERS + spec.annotations.name.replace(".", "-"))


def list_generated_routers(spec: api.ServiceSpec) -> list[str]:
    """Return the routers that `x-domains` generated, such as shop_web-80 or shop_web-redirect-1."""
    found = () if spec.domains else routers.list_rules(spec.annotations.labels)
    name = rf"{_name_routers(spec)}(-redirect)?-[0-9]{{1,5}}"
    return [router for router in found if re.fullmatch(name, router, re.IGNORECASE)]


def move_container_middlewares(old: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy whose container doesn't name the middlewares of a generated router.

    A service with a domain is refused for such a label. Its domains or its own labels have them.
    """
    spec, given = copy_with(old), gather_labels(old)
    labels, name = spec.task.container.labels, rf"{_name_routers(spec)}-[0-9]{{1,5}}\.middlewares"
    if spec.domains or (list_generated_routers(spec) and is_enabled(given)):
        for key in [key for key in labels if re.fullmatch(name, key, re.IGNORECASE)]:
            del labels[key]
    spec.annotations.labels.update(dict(given.items() - gather_labels(spec).items()))
    return spec


def spell_out(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy whose labels keep their protections. A second call changes nothing."""
    given, generated = gather_labels(spec), list_generated_routers(spec)
    labels = given | _add_www_names(given, generated)
    rule_by_router, protected = routers.list_rules(labels), routers.list_protected(labels)
    written = _drop_exclusions(rule_by_router, protected)
    lowered = routers.lower_keys(labels | {f"{one}.rule": rule for one, rule in written.items()})
    for router, rule in rule_by_router.items():
        narrowed, is_protected = rule, router in protected
        for other in protected:
            excluded = f"{EXCEPT}{written[other]})"
            if excluded not in rule and routers.is_wider(
                lowered, router, other, is_protected=is_protected
            ):
                narrowed = f"({narrowed}{excluded}"
        labels[find_key(labels, f"{router}.rule")] = narrowed
        # A list of hosts ranks as its shortest one.
        priority = len(HOST_LIST.sub(_pick_shortest_host, rule)) - (router in generated)
        if _HAS_ONLY_WILDCARDS.fullmatch(rule):
            priority = _WILDCARD_PRIORITY
        elif is_protected and router not in generated:
            continue  # Its whole length keeps it above the domains.
        if priority != len(narrowed) and f"{router}.priority".lower() not in lowered:
            labels[f"{router}.priority"] = str(priority)
    spec = copy_with(spec)
    spec.annotations.labels.update(dict(labels.items() - given.items()))
    return spec


def _drop_exclusions(rule_by_router: Labels, protected: list[str]) -> dict[str, str]:
    """Return the rules as they were before `spell_out`."""
    written = dict(rule_by_router)
    for _, router, other in product(protected, written, protected):
        excluded = f"{EXCEPT}{written[other]})"
        if written[router].endswith(excluded):
            written[router] = written[router].removeprefix("(").removesuffix(excluded)
    return written


def _add_www_names(labels: Labels, generated: list[str]) -> dict[str, str]:
    """Return the rules of the protected routers, for both names of a site."""
    rule_by_router = routers.list_rules(labels)
    twin_by_host: dict[str, str] = {}
    for router in (one for one in generated if "-redirect-" not in one):
        hosts: set[str] = set(HOST.findall(rule_by_router[router].partition(EXCEPT)[0]))
        for host in (one for one in hosts if f"www.{one}" in hosts):
            twin_by_host |= {host: f"www.{host}", f"www.{host}": host}
    return {
        find_key(labels, f"{router}.rule"): _add_twins(rule_by_router[router], twin_by_host)
        for router in routers.list_protected(labels)
        if router not in generated
    }


def _add_twins(rule: str, twin_by_host: Mapping[str, str]) -> str:
    def add_twin(found: re.Match[str]) -> str:
        twin = twin_by_host.get(found[1].lower())
        return f"({found[0]} || Host(`{twin}`))" if twin and f"`{twin}`" not in rule else found[0]

    return HOST.sub(add_twin, rule)


def find_key(labels: Labels, key: str) -> str:
    return min(one for one in labels if one.lower() == key.lower())


def _pick_shortest_host(hosts: re.Match[str]) -> str:
    return min((found[0] for found in HOST.finditer(hosts[0])), key=len)
