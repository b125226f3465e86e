"""Keep requests from getting around a router that asks for a password or checks an address.

Traefik drops a router that has a mistake, and a wider router then serves its paths to everybody.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import replace
from itertools import product

from swarm import api
from swarm.model.traefik.labels import (
    MIDDLEWARE,
    OWN_ENTRY_POINT_BY_USUAL,
    ROUTE_PREFIXES,
    ROUTER,
    SERVICE,
    Definition,
    merge_labels,
    read_labels,
)
from swarm.model.traefik.rules import PATH_END, Match, list_host_patterns
from swarm.model.traefik.short_form import read_domains

_PROTECTING_TYPE = re.compile(r"\w+auth|ip(allow|white)list|chain|plugin")
# These labels ask Traefik 1 or Caddy for a password, or for a check of the visitor's address.
_FOREIGN_PROTECTION = re.compile(
    r"traefik\.([^.]+\.)?frontend\.(auth|whitelist)|caddy.*[._](basic_?auth|forward_auth)",
    re.IGNORECASE,
)
# The work grows with the square of a service's matches, and its labels with that of its routers.
_ROUTERS_MAX, _MATCHES_MAX = 20, 120
# One rule can quote another only if these options are equal. Even a negated Host gives that host
# the router's TLS options.
_MUST_AGREE = ("rulesyntax", "parentrefs", "tls.options")


class Protections:
    """One service's HTTP routers. A protection of a domain also covers its `www` name."""

    def __init__(self, spec: api.ServiceSpec) -> None:
        self._spec, self._port_by_domain = spec, read_domains(spec)
        self.definitions = list(read_labels(merge_labels(spec), spec.annotations.name))
        self._middleware_by_name = {d.name: d for d in self.definitions if d.kind == MIDDLEWARE}
        self.routers = [one for one in self.definitions if one.kind == ROUTER]
        self._protected: list[Definition] = []
        matches = sum(len(router.matches) for router in self.routers)
        if len(self.routers) <= _ROUTERS_MAX and matches <= _MATCHES_MAX:
            self.routers = [self._add_www(router) for router in self.routers]
            self._protected = [router for router in self.routers if self._list_guards(router)]

    def list_excluded_rules(self, router: Definition) -> list[str]:
        """Return the rules of the protected routers whose requests this router must never get."""
        return [
            protected.options["rule"]
            for protected in self._protected
            if protected.options.get("rule") and self._bypasses(router, protected)
        ]

    def find_mistakes(self) -> Iterator[str]:
        """Describe each label that would silently lose its effect."""
        merged = {key.lower(): value for key, value in merge_labels(self._spec).items()}
        for key, value in sorted(self._spec.task.container.labels.items()):
            if key.lower().startswith(ROUTE_PREFIXES) and merged.get(key.lower(), value) != value:
                yield (
                    f"the label {key[:200]} has different values on the service and on its "
                    "container. Keep only the one under deploy.labels."
                )
        if not any(map(self._list_guards, self.routers)):
            for key in self._list_ignored_protections():
                yield (
                    f"Traefik 3 ignores the label {key[:200]}, so the site would be open to "
                    "everybody. Replace it with a middleware such as basicauth, or remove it."
                )
        ruled = [router.name[:100] for router in self.routers if router.options.get("rule")]
        for router in self.routers if ruled else ():
            if router.list_option("middlewares") and not router.options.get("rule"):
                yield (
                    f"its {router} has middlewares, but no rule. Give it one, or put the "
                    f"middlewares on the router {ruled[0]}."
                )
        for protected, router in product(self._protected, self.routers):
            is_lost = "https" in router.entry_points - protected.entry_points
            if is_lost and self._bypasses(router, protected):
                yield f"its {protected} has the entry point websecure. Rename that to https."

    def find_gaps(self) -> Iterator[str]:
        """Describe the domains that lack a protection which the user may expect there."""
        # We can't tell whether another service's middleware protects anything.
        for key in self._list_ignored_protections():
            yield (
                f"Traefik 3 ignores the label {key[:200]}. Make sure that a middleware such as "
                "basicauth protects the site, and remove the label."
            )
        used = {one.name for other in self.definitions for one in other.references}
        used.update(n.lower() for d in self.definitions for n in d.list_option("chain.middlewares"))
        for name, middleware in self._middleware_by_name.items() if self._port_by_domain else ():
            if _is_protecting(middleware) and not (name in used or middleware.is_shared):
                yield (
                    f"The {middleware} protects nothing in this service. Name it in the label "
                    f"traefik.{ROUTER}.{self.routers[0].name}.middlewares."
                )
        for router in self._protected:
            # On port 80, another service's middleware is usually a redirect.
            if not (_has_https(router) or self._list_guards(router) & {*self._middleware_by_name}):
                continue
            yield from self._find_foreign_gap(router)
            for match in router.matches:
                ports = self._list_ports(router, match)
                if domain := next(self._find_unprotected(match, ports), ""):
                    path = match.prefix.rstrip(f"/{PATH_END}")[:100]
                    yield (
                        f"{domain}{path} is open to everybody, because the protected {router} "
                        "doesn't serve it. Give its labels the entry point https and a rule with "
                        f"Host(`{domain}`), or redirect the domain."
                    )
                    break

    def _list_ignored_protections(self) -> list[str]:
        keys = {*self._spec.annotations.labels, *self._spec.task.container.labels}
        return sorted(filter(_FOREIGN_PROTECTION.match, keys)) if self.routers else []

    def _find_foreign_gap(self, router: Definition) -> Iterator[str]:
        """Describe a protection of another service's pages, whose domains we don't know here."""
        name = router.options.get("service", "").casefold().removesuffix("@swarm")
        own = {one.name for one in self.definitions if one.kind == SERVICE}
        has_www = any(host.startswith("www.") for host in router.hosts)
        if name and "@" not in name and name not in own and not has_www:
            yield (
                f"The {router} protects {name[:100]} only on the domains in its rule. If that "
                "service has more, such as a www name, add them to the rule."
            )

    def _list_guards(self, router: Definition) -> set[str]:
        """Return the middlewares that may refuse a visitor, including other services' ones."""
        names = {one.name for one in router.references if one.kind == MIDDLEWARE}
        harmless = (n for n, one in self._middleware_by_name.items() if not _is_protecting(one))
        return names.difference(harmless, ["https-redirect"])

    def _list_ports(self, router: Definition, match: Match) -> list[int]:
        """Return the domains' ports to which a router may send a match."""
        if port := self._port_by_domain.get(match.host):
            return [port]
        name = router.options.get("service", "").lower()
        services = (d for d in self.definitions if d.kind == SERVICE and name in ("", d.name))
        written = {one.options.get("loadbalancer.server.port") for one in services}
        return [port for port in self._port_by_domain.values() if str(port) in written]

    def _find_unprotected(self, match: Match, ports: Collection[int | None]) -> Iterator[str]:
        """Yield the domains of these ports, unless a rule names the match's path there."""
        is_site = match.prefix == "/"
        own = (r for r in self.routers if _has_https(r) and (self._list_guards(r) or not is_site))
        named = [(r, one.host) for r in own for one in r.matches if one.prefix == match.prefix]
        hosts = {host for _, host in named}
        # A domain's own router beats a pattern for whole sites, unless that has a priority.
        patterns = {host for router, host in named if router.has_priority or not is_site}
        for domain, port in self._port_by_domain.items():
            is_named = domain in hosts or not patterns.isdisjoint(list_host_patterns(domain))
            if port in ports and not is_named:
                yield domain

    def _add_www(self, router: Definition) -> Definition:
        rule = router.options.get("rule", "")
        for host, prefix, *_ in router.matches if self._list_guards(router) else ():
            twin = host.removeprefix("www.") if host.startswith("www.") else f"www.{host}"
            is_missing = twin in self._port_by_domain and f"`{twin}`" not in rule
            ports = [self._port_by_domain.get(host)]
            if is_missing and twin in self._find_unprotected(Match(host, prefix), ports):
                pattern = rf"Host\(\s*[`\"]{re.escape(host)}\.?[`\"]\s*\)"
                rule = re.sub(pattern, rf"(\g<0> || Host(`{twin}`))", rule, flags=re.IGNORECASE)
        return replace(router, written=(*router.written, ("rule", rule))) if rule else router

    def _bypasses(self, router: Definition, protected: Definition) -> bool:
        """Return True if a wider router would serve the protected one's requests unprotected."""
        guards = self._list_guards(router)
        if (
            self._list_guards(protected) <= guards
            or not _list_entry_points(router) <= _list_entry_points(protected)
            or any(router.options.get(key) != protected.options.get(key) for key in _MUST_AGREE)
        ):
            return False
        pairs = list(product(router.matches, protected.matches))
        return not any(own.is_narrower(other) for own, other in pairs) and any(
            _narrow_host(other, own).is_narrower(own) or (other == own and not guards)
            for own, other in pairs
        )


def _narrow_host(match: Match, other: Match) -> Match:
    """Return the part of a match that is for the other's host, if the match names another path."""
    is_wider = other.is_for(match.host) and match.prefix != other.prefix
    return match._replace(host=other.host) if is_wider else match


def _list_entry_points(router: Definition) -> set[str]:
    return {OWN_ENTRY_POINT_BY_USUAL.get(one, one) for one in router.entry_points}


def _has_https(router: Definition) -> bool:
    return "https" in _list_entry_points(router)


def _is_protecting(middleware: Definition) -> bool:
    return any(_PROTECTING_TYPE.fullmatch(key.partition(".")[0]) for key in middleware.options)
