"""Turn the routers that 0.4.0 generated from `x-domains` into domains.

Each port had a router and a Traefik service with a name such as shop_web-8000. Each target of
redirects had a router and a middleware with a name such as shop_web-redirect-1.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from swarm import api
from swarm.migrations.from_0_4 import routes
from swarm.model.messages import copy_with
from swarm.model.networks import proxy, routers
from swarm.model.networks.domains import check_domains
from swarm.model.networks.proxy import ROUTERS, SERVICES, split_list
from swarm.model.networks.routers import EXCEPT, HOST, MIDDLEWARES

_SWITCHES = ("traefik.enable", "traefik.swarm.lbswarm", "traefik.docker.lbswarm")
_OWN_SETTINGS = "Its routers have settings that no domain can have."


def convert_domains(old: api.ServiceSpec, used: Collection[str]) -> api.ServiceSpec:
    """Return a copy in which domains replace the generated routers, or raise ValueError.

    A domain gets its router's middlewares, whose labels stay. `used` are the Traefik services that
    the routers of other services name.
    """
    generated, spec = routes.list_generated_routers(old), _undo_ranking(old)
    domains = [domain for router in generated for domain in _take_domains(spec, router)]
    spec.domains.extend(sorted(domains, key=lambda domain: domain.name))
    check_domains(spec)
    proxy.check_labels(spec)
    names = {router.removeprefix(ROUTERS).lower() for router in generated}
    unused = {*_SWITCHES, *(f"{SERVICES}{name}.loadbalancer.server.port" for name in names)}
    own, _ = proxy.list_proxy_labels(spec)
    if unused >= routers.lower_keys(own).keys() and names.isdisjoint(used):
        for key in own:
            del spec.annotations.labels[key]
    return spec


def _undo_ranking(old: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy with all routes, in which `spell_out` hasn't changed the generated routers.

    A domain needs no such change, because it ranks below each hand-written rule for its name.
    """
    if not routers.is_small(proxy.gather_labels(old)):
        raise ValueError("It has too many routers.")
    ranked = routes.spell_out(old)
    ranked.annotations.labels.update(proxy.gather_labels(ranked))
    labels = (spec := copy_with(ranked)).annotations.labels
    for router in routes.list_generated_routers(spec):
        key = routes.find_key(labels, f"{router}.rule")
        labels[key] = labels[key].partition(EXCEPT)[0].lstrip("(")
        if (key := f"{router}.priority") in labels:
            del labels[key]
    if routes.spell_out(spec) != ranked:
        raise ValueError(_OWN_SETTINGS)
    return spec


def _take_domains(spec: api.ServiceSpec, router: str) -> list[api.Domain]:
    """Remove a generated router's labels, and return its domains."""
    name, labels = router.removeprefix(ROUTERS), spec.annotations.labels
    options = _take_options(spec, router)
    rule, middlewares = options.pop("rule", ""), split_list(options.pop("middlewares", ""))
    if options.get("service") == "noop@internal":
        redirect = _take_options(spec, MIDDLEWARES + name).get("redirectregex.replacement", "")
        template = api.Domain(redirect=redirect.removeprefix("https://"))
        is_plain = middlewares == [name] and options.keys() == {"service", "tls"}
    else:
        template = api.Domain(port=int(name.rpartition("-")[2]), middlewares=middlewares)
        target = _take_options(copy_with(spec), SERVICES + name)
        is_plain = options == {"service": name, "tls": "true"}
        is_plain &= target == {"loadbalancer.server.port": str(template.port)}
    if not (is_plain and proxy.is_enabled(labels) and routes.HOST_LIST.fullmatch(rule)):
        raise ValueError(_OWN_SETTINGS)
    return [copy_with(template, name=host.lower()) for host in HOST.findall(rule)]


def _take_options(spec: api.ServiceSpec, prefix: str) -> dict[str, str]:
    """Remove the labels of a router, a service or a middleware, and return them by option."""
    labels = spec.annotations.labels
    keys = [key for key in sorted(labels) if key.lower().startswith(f"{prefix}.".lower())]
    return {key[len(prefix) + 1 :].lower(): labels.pop(key) for key in keys}


def list_used_services(specs: Iterable[api.ServiceSpec]) -> Iterator[str]:
    for labels in (one for spec in specs for one in proxy.list_proxy_labels(spec)):
        used = (value for key, value in labels.items() if key.lower().endswith(".service"))
        yield from (name.lower().removesuffix("@swarm") for name in used)
