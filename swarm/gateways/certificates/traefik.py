"""Render Traefik's dynamic configuration from the domains and the certificates.

This uses only documented settings, because users run a newer patch release than our tests.
Source: Traefik's reference, "Routing Configuration". docs/design/domains.md gives the reasons.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from swarm.gateways.certificates.domains import Domain
from swarm.gateways.certificates.served import is_wildcard, to_wildcard

Json = dict[str, Any]

PORT = 8095
CHALLENGE_PATH = "/.well-known/acme-challenge/"

_BOTH = ["http", "https"]
# This is above every ordinary rule. Traefik gives a rule its length as its priority.
_REDIRECT_PRIORITY = 1_000_000
# A wildcard comes after all names, but before the fallbacks, whose usual priority is 1.
_WILDCARD_PRIORITY = 2
# Traefik believes this header only if a trusted proxy has sent it.
_WAS_ENCRYPTED = "HeaderRegexp(`X-Forwarded-Proto`, `^(https|wss)$`)"
_IS_REPEATABLE = "(Method(`GET`) || Method(`HEAD`)) && !HeaderRegexp(`Content-Length`, `[1-9]`)"
_SCHEME_BY_PROTOCOL = {"http": "http", "https": "https", "grpc": "h2c"}

_OWN_ROUTERS: Json = {
    # A CDN may redirect the authority's request to HTTPS.
    "challenges": {
        "entryPoints": _BOTH,
        "rule": f"PathPrefix(`{CHALLENGE_PATH}`)",
        "priority": _REDIRECT_PRIORITY + 1,
        "service": "challenges",
    },
    "to-https": {
        "entryPoints": ["http"],
        "rule": f"!{_WAS_ENCRYPTED}",
        "priority": _REDIRECT_PRIORITY,
        "middlewares": ["to-https"],
        "service": "noop@internal",
    },
    # The cluster's visits must tell a missing route from an application's 404.
    "no-route": {
        "rule": "Header(`User-Agent`, `swarm-site-check`)",
        "priority": 1,
        "middlewares": ["no-route"],
        "service": "noop@internal",
    },
}
_OWN_MIDDLEWARES: Json = {
    # Traefik's health check uses this middleware, so it fails until Traefik has this configuration.
    "certificates-loaded": {"retry": {"attempts": 1}},
    "to-https": {"redirectScheme": {"scheme": "https", "permanent": True}},
    "no-route": {"headers": {"customResponseHeaders": {"Swarm-No-Route": "true"}}},
    # This repeats a request only once, because the request itself may have crashed the task.
    # The body's limit is small, because Traefik reserves that much memory for each request.
    "retry-get": {
        "retry": {
            "attempts": 2,
            "status": ["502"],
            "disableRetryOnNetworkError": True,
            "maxRequestBodyBytes": 4096,
        }
    },
}
_OWN_URL = f"http://traefik-certificates.traefik-certificates:{PORT}"
# No authority knows a task's address. deploy/traefik.yml explains the other two settings.
_UNVERIFIED: Json = {
    "insecureSkipVerify": True,
    "maxIdleConnsPerHost": -1,
    "forwardingTimeouts": {"dialTimeout": "2s"},
}


def render_configuration(
    domains: Sequence[Domain], files: Collection[tuple[str, str]], trusted: Sequence[str] = ()
) -> Json:
    """Return the answer for Traefik's HTTP provider.

    `files` are the certificates' chains and keys. `trusted` are the subnets of CDNs and balancers.
    """
    routers, middlewares = dict(_OWN_ROUTERS), dict(_OWN_MIDDLEWARES)
    services = {"challenges": {"loadBalancer": {"servers": [{"url": _OWN_URL}]}}}
    for domain in domains:
        if domain.port:
            services[_name(domain)] = _render_service(domain)
        for name, rule, own in _list_entrances(domain, _render_rule(domain, domains), trusted):
            middlewares |= own
            routers |= _render_routers(domain, name, rule, [*own])
    http = {"routers": routers, "middlewares": middlewares, "services": services}
    certificates = [{"certFile": chain, "keyFile": key} for chain, key in files]
    # Traefik rejects a section that is empty.
    tls = {"tls": {"certificates": certificates}} if certificates else {}
    return {"http": http | {"serversTransports": {"unverified": _UNVERIFIED}}} | tls


def _name(domain: Domain) -> str:
    """Return a name that no other domain has. A domain has no underscore, and at least one dot."""
    return domain.name.replace(".", "_").replace("*", "")


def _render_rule(domain: Domain, domains: Sequence[Domain]) -> str:
    rule = f"Host(`{domain.name}`)"
    # Traefik drops a router whose middleware is missing. A wildcard must not take its visitors.
    names = (one.name for one in domains if one.middlewares and one is not domain)
    for name in names if is_wildcard(domain.name) else ():
        rule += f" && !Host(`{name}`)" if to_wildcard(name) == domain.name else ""
    return rule


def _render_service(domain: Domain) -> Json:
    url = f"{_SCHEME_BY_PROTOCOL[domain.protocol]}://{domain.address}:{domain.port}"
    transport = {"serversTransport": "unverified"} if domain.protocol == "https" else {}
    return {"loadBalancer": {"servers": [{"url": url}]} | transport}


def _list_entrances(
    domain: Domain, rule: str, trusted: Sequence[str]
) -> Iterator[tuple[str, str, Json]]:
    """Yield a name, a rule and the middlewares for each way in which visitors reach a domain."""
    name, later = _name(domain), dict[str, Any]()
    if domain.passwords:
        users = [f"{user}:{hashed}" for user, hashed in sorted(domain.passwords.items())]
        login = {"users": users, "realm": domain.name, "removeHeader": True}
        later[f"{name}~login"] = {"basicAuth": login}
    if domain.redirect:
        # Traefik replaces only the part that matches, so the path and the query stay.
        target = {"regex": "^https?://[^/]+", "replacement": f"https://{domain.redirect}"}
        later[f"{name}~redirect"] = {"redirectRegex": target | {"permanent": True}}
    if not domain.allow:
        yield name, rule, later
        return
    allowed: Json = {"sourceRange": domain.allow}
    if trusted:
        # A list of addresses checks either the connection or X-Forwarded-For, and never both.
        is_forwarded = " || ".join(f"ClientIP(`{subnet}`)" for subnet in trusted)
        forwarded = {"ipAllowList": allowed | {"ipStrategy": {"excludedIPs": trusted}}}
        first = {f"{name}~forwarded": forwarded}
        yield f"{name}~forwarded", f"{rule} && ({is_forwarded})", first | later
        rule += f" && !({is_forwarded})"
    yield name, rule, {f"{name}~allow": {"ipAllowList": allowed}} | later


def _render_routers(domain: Domain, name: str, rule: str, own: Sequence[str]) -> Json:
    """Return a router, and one that repeats a GET or HEAD if its task dies before it answers."""
    named = [one if "@" in one else f"{one}@swarm" for one in domain.middlewares]
    # Both stay below a hand-written router for the same host, which may ask for a password.
    priority = _WILDCARD_PRIORITY if is_wildcard(domain.name) else len(f"Host(`{domain.name}`)") - 2
    service = _name(domain) if domain.port else "noop@internal"
    # Such a router usually has only port 443, so a request to port 80 would get around it.
    points = ["https"] if domain.has_labels else _BOTH
    router: Json = {"entryPoints": points, "rule": rule, "priority": priority, "service": service}
    if own or named:
        router["middlewares"] = [*own, *named]
    repeating = {
        "rule": f"{rule} && {_IS_REPEATABLE}",
        "priority": priority + 1,
        "middlewares": [*own, *named, "retry-get"],
    }
    return {name: router, f"{name}~get": router | repeating}
