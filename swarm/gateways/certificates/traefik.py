"""Render Traefik's dynamic configuration from the domains and the certificates.

This uses only documented settings, because users run a newer patch release than our tests.
Source: Traefik's reference, "Routing Configuration". docs/design/domains.md gives the reasons.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from urllib.parse import quote

from swarm.gateways.certificates.backends import OWN_URL, SHARED_MIDDLEWARES, Json, render_backend
from swarm.gateways.certificates.domains import Domain, Target
from swarm.gateways.certificates.served import is_wildcard, to_wildcard

CHALLENGE_PATH = "/.well-known/acme-challenge/"
VISIT_USER_AGENT = "swarm-site-check"

_BOTH = ["http", "https"]
# This is above every ordinary rule. Traefik gives a rule its length as its priority.
_REDIRECT_PRIORITY = 1_000_000
# A wildcard comes after all names, but before the fallbacks, whose usual priority is 1.
_WILDCARD_PRIORITY = 2
# Traefik believes this header only if a trusted proxy has sent it.
_WAS_ENCRYPTED = "HeaderRegexp(`X-Forwarded-Proto`, `^(https|wss)$`)"
_IS_REPEATABLE = "(Method(`GET`) || Method(`HEAD`)) && !HeaderRegexp(`Content-Length`, `[1-9]`)"
# Traefik resolves "/a/../b" before it chooses a route. It passes "/a/..%2Fb" and "/a/..;/b" on,
# and a program may read them as "/b". Behind a second proxy, it may even decode a path twice.
_SLASH = r"/|\\|%(25)*(2f|5c)"
_LEAVES_PATH = rf"PathRegexp(`(?i)({_SLASH})(\.|%(25)*2e){{2}}({_SLASH}|;|%(25)*3b|$)`)"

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
        "rule": f"Header(`User-Agent`, `{VISIT_USER_AGENT}`)",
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
    # No visitor has this address.
    "not-found": {"ipAllowList": {"sourceRange": ["0.0.0.0/32"], "rejectStatusCode": 404}},
}


def render_configuration(
    domains: Sequence[Domain],
    files: Collection[tuple[str, str]],
    trusted: Sequence[str] = (),
    closed: Collection[Target] = (),
) -> Json:
    """Return the answer for Traefik's HTTP provider.

    `files` are the certificates' chains and keys. `trusted` are the subnets of CDNs and balancers.
    The `closed` targets have refused the gate's last connection.
    """
    http = defaultdict[str, Json](
        dict,
        routers=dict(_OWN_ROUTERS),
        middlewares=_OWN_MIDDLEWARES | SHARED_MIDDLEWARES,
        services={"challenges": {"loadBalancer": {"servers": [{"url": OWN_URL}]}}},
    )
    for domain, rule in zip(domains, _list_rules(domains), strict=True):
        services = "noop@internal", "noop@internal"
        if domain.port:
            backend = render_backend(_name(domain), domain, is_closed=domain.target in closed)
            services = backend.for_repeatable, backend.for_others
            for section, entries in backend.sections.items():
                http[section] |= entries
        for name, own_rule, own in _list_entrances(domain, rule, trusted):
            # The user's middlewares must see the path that the visitor has asked for.
            last = {f"{name}~strip": {"stripPrefix": {"prefixes": [domain.path]}}}
            last = last if domain.strip_path else {}
            named = [one if "@" in one else f"{one}@swarm" for one in domain.middlewares]
            http["middlewares"] |= own | last
            router = {"rule": own_rule, "middlewares": [*own, *named, *last]}
            http["routers"] |= _render_routers(domain, name, router, *services)
        http["routers"] |= _render_stand_ins(domain)
    certificates = [{"certFile": chain, "keyFile": key} for chain, key in files]
    # Traefik rejects a section that is empty.
    return {"http": http} | ({"tls": {"certificates": certificates}} if certificates else {})


def _name(domain: Domain) -> str:
    """Return a name that no other entry has. A host has no underscore, and at least one dot."""
    path = quote(domain.path).replace(".", "%2E").replace("~", "%7E")
    return domain.name.replace(".", "_").replace("*", "") + path


def _list_rules(domains: Sequence[Domain]) -> Iterator[str]:
    """Yield each domain's rule. It leaves out the requests that belong to a narrower entry.

    Traefik drops a router whose middleware is missing, and a wider one must not take its visitors.
    """
    keys = {(domain.name, domain.path) for domain in domains}
    locks_by_name = {one.name: (one.passwords, one.allow, one.middlewares) for one in domains}
    narrower_by_key = defaultdict[tuple[str, str], dict[str, None]](dict)
    for domain in domains:
        name, wider = domain.name, domain.path.rpartition("/")[0]
        while wider and (name, wider) not in keys:
            wider = wider.rpartition("/")[0]
        if domain.path:
            narrower_by_key[name, wider][f"({_match_path(domain.path)})"] = None
        # A name's other paths go to its wildcard, unless that would change their protections.
        is_alike = locks_by_name[name] == locks_by_name.get(to_wildcard(name))
        if not is_alike and (domain.middlewares or domain.path):
            narrower_by_key[to_wildcard(name), "*"][f"Host(`{name}`)"] = None
    for domain in domains:
        rules = [f"Host(`{domain.name}`)"]
        rules += [f"({_match_path(domain.path)})", f"!{_LEAVES_PATH}"] if domain.path else []
        for path in (domain.path, "*"):
            rules += (f"!{rule}" for rule in narrower_by_key.get((domain.name, path), ()))
        yield " && ".join(rules)


def _match_path(path: str) -> str:
    return f"Path(`{path}`) || PathPrefix(`{path}/`)"


def _list_entrances(
    domain: Domain, rule: str, trusted: Sequence[str]
) -> Iterator[tuple[str, str, Json]]:
    """Yield a name, a rule and the middlewares for each way in which visitors reach a domain."""
    name, later = _name(domain), Json()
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


def _find_priority(domain: Domain) -> int:
    """Return the lowest of a domain's three priorities.

    All stay below a hand-written router for the same host, which may ask for a password.
    """
    return _WILDCARD_PRIORITY if is_wildcard(domain.name) else len(f"Host(`{domain.name}`)") - 3


def _render_routers(
    domain: Domain, name: str, keys: Json, for_repeatable: str, for_others: str
) -> Json:
    """Return a router, and one that repeats a GET or HEAD if its task dies before it answers."""
    # A hand-written router usually has only port 443, so a request to port 80 would get around it.
    points, priority = ["https"] if domain.has_labels else _BOTH, _find_priority(domain)
    router = {key: value for key, value in keys.items() if value}
    router |= {"entryPoints": points, "priority": priority, "service": for_others}
    rule = f"{router['rule']} && {_IS_REPEATABLE}"
    repeating = {"rule": rule, "priority": priority + 1, "service": for_repeatable}
    return {name: router, f"{name}~get": router | repeating}


def _render_stand_ins(domain: Domain) -> Json:
    """Return routers that answer 404 while Traefik lacks a hand-written router for the same host.

    Each rule has its own, so a rule with a mistake affects no other.
    """
    return {
        f"{_name(domain)}~missing-{number}": {
            "rule": f"Host(`{domain.name}`) && ({rule})",
            "priority": _find_priority(domain) + 2,
            "middlewares": ["not-found"],
            "service": "noop@internal",
        }
        for number, rule in enumerate(domain.labelled_rules)
    }
