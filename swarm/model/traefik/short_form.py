"""Turn the entries of `x-domains` and `--domain` into Traefik's labels, and read them back.

Each port gets a router and a Traefik service with a name such as `shop_web-8000`. Each target of
redirects gets a router and a middleware with a name such as `shop_web-redirect-1`. Traefik ignores
the case of a label's key, and so does this module.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from swarm import api
from swarm.model.networks.networks import HOST, NONE
from swarm.model.networks.ports import parse_port_range, uses_traefik
from swarm.model.services.modes import is_job
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.services.sites import Page
from swarm.model.traefik.domains import (
    PUBLIC_NETWORK,
    is_domain,
    is_domain_or_wildcard,
    to_traefik_name,
)
from swarm.model.traefik.labels import list_container_routes

# A rule with this many of the longest names is still short enough for the certificate service.
DOMAINS_PER_SERVICE_MAX = 50

_ROUTERS = "traefik.http.routers."
_SERVICES = "traefik.http.services."
_MIDDLEWARES = "traefik.http.middlewares."
_SWITCHES = ("traefik.enable", "traefik.swarm.lbswarm", "traefik.docker.lbswarm")
_NO_VIRTUAL_ADDRESS = "A domain needs a virtual address. Remove the endpoint mode dnsrr."
_HOST = re.compile(r"host\([`\"]([^`\"]{1,253})[`\"]\)")

# A domain leads to a port of the container, or it redirects to another domain.
Target = int | str


def parse_entry(text: str) -> tuple[str, Target]:
    """Parse DOMAIN[:PORT] or DOMAIN=DOMAIN, or raise ValueError. A missing port is 0."""
    if not text.isascii():
        raise ValueError("Write the domain in its ASCII form, such as xn--bcher-kva.example.")
    source, equals, target = (part.removesuffix(".") for part in text.lower().partition("="))
    if equals:
        if not (is_domain_or_wildcard(source) and is_domain(target)):
            raise ValueError("Write a redirect without ports, as in www.example.com=example.com.")
        return source, target
    name, colon, port = source.partition(":")
    domain = name.removesuffix(".")
    if "/" in text or not is_domain_or_wildcard(domain):
        raise ValueError(
            "Write a full domain name, such as shop.example.com:8000 or *.example.com:8000. URLs, "
            "paths and IP addresses don't work."
        )
    ports = parse_port_range(port)
    if colon and (len(ports) != 1 or not ports[0]):
        raise ValueError("Write a port from 1 to 65535 after the colon.")
    return domain, ports[0] if colon else 0


def choose_port(spec: api.ServiceSpec, domain: str, others: Collection[int]) -> int:
    """Return the only port among the spec's TCP targets and `others`, or raise ValueError."""
    ports = {p.target_port for p in spec.endpoint.ports if p.protocol == api.PROTOCOL_TCP}
    ports.update(others)
    if len(ports) != 1:
        raise ValueError(
            f"The service names {'several ports' if ports else 'no port'}. Add the port that its "
            f"program listens on, as in {domain}:{min(ports, default=8000)}."
        )
    return ports.pop()


def format_entry(domain: str, target: Target) -> str:
    return f"{domain}{':' if isinstance(target, int) else '='}{target}"


def read_entries(spec: api.ServiceSpec) -> dict[str, Target]:
    """Return the target of each domain in the routers that have this module's names."""
    labels, target_by_domain = _lower_labels(spec), dict[str, Target]()
    name = re.escape(to_traefik_name(spec.annotations.name).lower())
    pattern = re.compile(rf"{re.escape(_ROUTERS)}({name}(-redirect)?-([1-9][0-9]{{0,4}}))\.rule")
    for found in filter(None, map(pattern.fullmatch, sorted(labels))):
        url = labels.get(f"{_MIDDLEWARES}{found[1]}.redirectregex.replacement", "")
        if target := url.removeprefix("https://") if found[2] else int(found[3]):
            domains = filter(is_domain_or_wildcard, _HOST.findall(labels[found[0]]))
            target_by_domain |= dict.fromkeys(domains, target)
    return target_by_domain


def read_domains(spec: api.ServiceSpec) -> dict[str, int]:
    """Return the port of each domain that doesn't redirect."""
    return {domain: port for domain, port in read_entries(spec).items() if isinstance(port, int)}


def list_awaited_ports(spec: api.ServiceSpec) -> tuple[int, ...]:
    """Return the domains' ports, on which a new task must accept connections before it runs."""
    return tuple(find_awaited_pages(spec))


def find_awaited_pages(spec: api.ServiceSpec) -> dict[int, Page | None]:
    """Map each domain's port to the page that shows whether a new task is ready.

    A port is left out if the user's own labels send its requests elsewhere. It has no page if they
    name another protocol than plain HTTP/1.
    """
    labels = _lower_labels(spec)
    if not uses_traefik(labels) or labels.get(SITE_CHECK.label) == NO_SITE_CHECK:
        return {}
    domain_by_port = {port: domain for domain, port in sorted(read_domains(spec).items())}
    page_by_port: dict[int, Page | None] = {}
    for port, domain in sorted(domain_by_port.items())[:DOMAINS_PER_SERVICE_MAX]:
        name = _name_route(spec, port).lower()
        server = f"{_SERVICES}{name}.loadbalancer.server"
        is_routed = labels.get(f"{_ROUTERS}{name}.service") == name
        if is_routed and labels.get(f"{server}.port") == str(port):
            page = Page(domain.replace("*", "www"), SITE_CHECK.value_in(spec))
            page_by_port[port] = page if labels.get(f"{server}.scheme", "http") == "http" else None
    return page_by_port


def list_certified(spec: api.ServiceSpec) -> list[str]:
    """Return the domains that get a certificate. The user's own labels can switch this off."""
    labels, entries = _lower_labels(spec), read_entries(spec)
    names = _name_routes(spec, entries)
    return [
        domain
        for domain, target in entries.items()
        if uses_traefik(labels)
        and labels.get(f"{_ROUTERS}{names[target].lower()}.tls") in ("1", "t", "true")
    ]


def has_plain_rule(spec: api.ServiceSpec, domain: str) -> bool:
    """Return True if the service asks for all requests to one of its domains."""
    entries = read_entries(spec)
    key = f"{_ROUTERS}{_name_routes(spec, entries)[entries[domain]]}.rule"
    return _lower_labels(spec).get(key.lower()) == _build_labels(spec, entries)[key].lower()


def add_domains(spec: api.ServiceSpec, target_by_domain: Mapping[str, Target]) -> None:
    """Add the labels that the spec lacks, and Traefik's network.

    Raise ValueError if Traefik couldn't serve these domains.
    """
    if not target_by_domain:
        return
    if len(target_by_domain) > DOMAINS_PER_SERVICE_MAX:
        raise ValueError(f"A service can have at most {DOMAINS_PER_SERVICE_MAX} domains.")
    for domain, target in target_by_domain.items():
        if isinstance(target, str) and not isinstance(target_by_domain.get(target), int):
            raise ValueError(
                f"{domain} redirects to {target}, which this service doesn't serve. Add "
                f"{target}:PORT, or remove the redirect."
            )
    _check_reachable(spec)
    own = _lower_labels(spec)
    switches = dict.fromkeys(filter(None, ["traefik.enable", find_missing_lbswarm(spec)]), "true")
    labels = switches | _build_labels(spec, target_by_domain)
    spec.annotations.labels.update({k: v for k, v in labels.items() if k.lower() not in own})
    _check_own_labels(spec, target_by_domain)
    if not any(PUBLIC_NETWORK in (n.network_id, n.network_name) for n in spec.task.networks):
        # It gets no alias, so that other stacks never reach this service as their `web` or `api`.
        spec.task.networks.add(network_id=PUBLIC_NETWORK)


def remove_domains(spec: api.ServiceSpec) -> None:
    """Remove the labels that `add_domains` has written. The user's labels and the network stay."""
    labels, written = spec.annotations.labels, _build_labels(spec, read_entries(spec))
    others = (key.lower() for key in labels if key not in written and key not in _SWITCHES)
    if written and not any(key.startswith("traefik.") for key in others):
        written |= dict.fromkeys(_SWITCHES, "true")
    for key, value in written.items():
        if labels.get(key) == value:
            del labels[key]


def replace_domains(spec: api.ServiceSpec, target_by_domain: Mapping[str, Target]) -> None:
    """Give a service exactly these domains, or raise ValueError."""
    old, new = (_name_routes(spec, one).values() for one in (read_entries(spec), target_by_domain))
    names = {name.lower() for name in set(old) - set(new)}
    remove_domains(spec)
    # Such a label may ask for a password, which a domain must not lose by moving to another port.
    for key, value in sorted(_read_labels(spec).items()):
        if key.lower().startswith((_ROUTERS, _SERVICES)) and not names.isdisjoint(
            [key.lower().split(".")[3], value.lower()]
        ):
            flag = "--label-rm" if key in spec.annotations.labels else "--container-label-rm"
            raise ValueError(f"The label {key} needs the old route. Remove it with {flag}.")
    add_domains(spec, target_by_domain)
    if kept := sorted(read_entries(spec).keys() - target_by_domain.keys()):
        raise ValueError(f"Your own rule names {kept[0]}. Change it with --label-add.")


def find_missing_lbswarm(spec: api.ServiceSpec) -> str:
    """Return the label that would make Traefik use the service's virtual address, or "".

    Sticky sessions need the tasks' addresses, and a service in the mode dnsrr has no other.
    """
    keys = _lower_labels(spec)
    if spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR or any(
        key.endswith(".lbswarm") or ".loadbalancer.sticky" in key for key in keys
    ):
        return ""
    # Traefik 3 ignores a service that mixes the older traefik.docker labels with traefik.swarm.
    provider = "docker" if any(key.startswith("traefik.docker.") for key in keys) else "swarm"
    return f"traefik.{provider}.lbswarm"


def check_endpoint_mode(spec: api.ServiceSpec) -> None:
    """Raise ValueError if Traefik would send a domain's requests to a missing virtual address."""
    if spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR and read_domains(spec):
        labels = _lower_labels(spec)
        if any(key.endswith(".lbswarm") and labels[key] == "true" for key in labels):
            raise ValueError(_NO_VIRTUAL_ADDRESS)


def _build_labels(spec: api.ServiceSpec, target_by_domain: Mapping[str, Target]) -> dict[str, str]:
    labels: dict[str, str] = {}
    for target, name in _name_routes(spec, target_by_domain).items():
        domains = sorted(domain for domain, own in target_by_domain.items() if own == target)
        labels |= {
            f"{_ROUTERS}{name}.rule": " || ".join(f"Host(`{domain}`)" for domain in domains),
            f"{_ROUTERS}{name}.tls": "true",
        }
        if isinstance(target, int):
            labels[f"{_ROUTERS}{name}.service"] = name
            labels[f"{_SERVICES}{name}.loadbalancer.server.port"] = str(target)
        else:
            labels |= {
                f"{_ROUTERS}{name}.service": "noop@internal",
                f"{_ROUTERS}{name}.middlewares": name,
                # Traefik replaces only the part that matches, so the path and the query stay.
                f"{_MIDDLEWARES}{name}.redirectregex.regex": "^https?://[^/]+",
                f"{_MIDDLEWARES}{name}.redirectregex.replacement": f"https://{target}",
                f"{_MIDDLEWARES}{name}.redirectregex.permanent": "true",
            }
    return labels


def _name_routes(spec: api.ServiceSpec, entries: Mapping[str, Target]) -> dict[Target, str]:
    """Return the name of each target's router."""
    domains = sorted({target for target in entries.values() if isinstance(target, str)})
    suffixes: dict[Target, Target] = {target: target for target in entries.values()}
    suffixes |= {domain: f"redirect-{number}" for number, domain in enumerate(domains, 1)}
    return {target: _name_route(spec, suffix) for target, suffix in suffixes.items()}


def _name_route(spec: api.ServiceSpec, suffix: Target) -> str:
    """Return a route's name, spelled as in the user's labels, so that references match."""
    name = f"{to_traefik_name(spec.annotations.name)}-{suffix}"
    known = (*_list_names(spec, _SERVICES), *_list_names(spec, _ROUTERS))
    return next((other for other in known if other.lower() == name.lower()), name)


def _list_names(spec: api.ServiceSpec, prefix: str) -> list[str]:
    keys = sorted(_read_labels(spec))
    return [key.split(".")[3] for key in keys if key.lower().startswith(prefix)]


def _read_labels(spec: api.ServiceSpec) -> dict[str, str]:
    """Return the labels that count once the service has a domain."""
    return list_container_routes(spec) | dict(spec.annotations.labels)


def _lower_labels(spec: api.ServiceSpec) -> dict[str, str]:
    return {key.lower(): value.lower() for key, value in sorted(_read_labels(spec).items())}


def _check_reachable(spec: api.ServiceSpec) -> None:
    if is_job(spec):
        raise ValueError("A job can't have a domain. Use the mode replicated or global.")
    if spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR:
        raise ValueError(_NO_VIRTUAL_ADDRESS)
    for network in spec.task.networks:
        if network.network_id in (HOST, NONE):
            raise ValueError(
                f"Traefik can't reach a service on the network {network.network_id}. Use an "
                "ordinary network."
            )


def _check_own_labels(spec: api.ServiceSpec, target_by_domain: Mapping[str, Target]) -> None:
    """Raise ValueError if the user's labels and the domains' labels don't work together."""
    for domain, target in sorted(target_by_domain.items() - read_entries(spec).items()):
        key = f"{_ROUTERS}{_name_routes(spec, target_by_domain)[target]}.rule"
        raise ValueError(f"Your label {key} lacks Host(`{domain}`). Add it, or remove the label.")
    labels = _lower_labels(spec)
    if len({name.lower() for name in _list_names(spec, _SERVICES)}) > 1:
        for router in _list_names(spec, _ROUTERS):
            if f"{_ROUTERS}{router.lower()}.service" not in labels:
                raise ValueError(
                    f"Traefik would drop your router {router}, because it has several services to "
                    f"choose from. Add the label {_ROUTERS}{router}.service."
                )
