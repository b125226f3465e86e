"""Read the hand-written routers of a service, and find a page that skips its router's protection.

Traefik prefers the longer rule, so a list of hosts takes /admin from the router with the password.
Source: Traefik's reference, "Rules & Priority". A router is named by the beginning of its labels.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import product

from swarm import api
from swarm.model.limits import DOMAIN_PATH_LENGTH_MAX
from swarm.model.networks import proxy
from swarm.model.networks.proxy import ROUTERS, split_list
from swarm.model.services.containers import is_container

MIDDLEWARES = "traefik.http.middlewares."
HOST = re.compile(r"host\(\s*[`\"]([^`\"]{0,252}[^`\".])\.?[`\"]\s*\)", re.IGNORECASE)
# With this text, a rule of the form (A) && !(B) leaves some requests to another router.
EXCEPT = ") && !("
_PATH = re.compile(r"(?<!!)path(?:prefix)?\(\s*[`\"]([^`\"]*)", re.IGNORECASE)
_WILDCARD = re.compile(r"hostregexp\(|host\(\s*[`\"]\*", re.IGNORECASE)
_CLOSING_TYPE = re.compile(r"\w+auth|ip(allow|white)list")
_PROTECTING_TYPE = re.compile(rf"{_CLOSING_TYPE.pattern}|chain|plugin")
_ANY_TYPE = re.compile(r".*")
_ALL_MIDDLEWARES = (MIDDLEWARES, "traefik.tcp.middlewares.")
_RULE_KEY = re.compile(r"(traefik\.(http|tcp)\.routers\.([^.]{1,200}))\.rule")
_PORT = re.compile(r"(?:^|:)([0-9]{1,5})/?$")
# The work grows with the square of both.
_ROUTERS_MAX, _RULES_LENGTH_MAX = 20, 16 << 10
_PRIORITY_DIGITS_MAX = 19  # Traefik reads it as a 64-bit number.
# With these three values, `min` is AND, `max` is OR, and the negative is NOT.
_NO, _MAYBE, _YES = -1, 0, 1
_TEXT = r"`[^`]*`|\"(?:[^\"\\]|\\.)*\""
_TOKEN = re.compile(rf"\b(\w+)\(((?:{_TEXT}|[\s,])*)\)|&&|\|\||[!()]")
_HOST_MATCHERS = ("host", "hostsni")
_PATTERN_MATCHERS = ("hostregexp", "hostsniregexp")
# This reads a pattern backwards, and takes the plain characters at its end. A dot must be escaped.
_REVERSED_END = re.compile(r"(?:\.\\(?!\\)|\]\.\[|[a-z0-9-](?!\\))*")

Labels = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Router:
    """A hand-written router. All texts except `path` are in lowercase."""

    name: str
    prefix: str
    is_tcp: bool
    rule: str
    priority: int
    hosts: tuple[str, ...]
    is_on_https: bool
    # True if it can get HTTPS requests for a host that its rule doesn't name in full.
    takes_unnamed_hosts: bool
    path: str
    # This is 0 if the service's own labels don't say which port the router leads to.
    port: int
    # These may refuse a visitor. With `is_closed`, we see that one of them does.
    middlewares: frozenset[str]
    is_closed: bool


def list_routers(spec: api.ServiceSpec) -> list[Router]:
    """Return the HTTP and TCP routers that Traefik reads from a service."""
    if not proxy.is_enabled(spec.annotations.labels) or is_container(spec):
        return []
    lowered = lower_keys(proxy.gather_labels(spec))
    harmless, closing = _list_harmless(lowered), _list_middlewares(lowered, _CLOSING_TYPE)
    found: list[Router] = []
    for prefix, kind, name in (m.groups() for m in map(_RULE_KEY.fullmatch, sorted(lowered)) if m):
        rule, used = lowered[f"{prefix}.rule"], _list_used(lowered, prefix)
        server = (
            f"traefik.{kind}.services.{proxy.find_service(lowered, prefix)}.loadbalancer.server"
        )
        port = _PORT.search(lowered.get(f"{server}.port") or lowered.get(f"{server}.url", ""))
        points = split_list(lowered.get(f"{prefix}.entrypoints", "").lower()) or ["https"]
        router = Router(
            name=name,
            prefix=prefix,
            is_tcp=kind == "tcp",
            rule=rule.lower(),
            priority=_read_priority(lowered, prefix),
            hosts=tuple(proxy.list_hosts_in_rule(rule)),
            is_on_https="https" in points,
            takes_unnamed_hosts="https" in points and can_match_unnamed_host(rule),
            path=_find_path(rule).rstrip("/")[:DOMAIN_PATH_LENGTH_MAX],
            port=int(port[1]) if port else 0,
            middlewares=frozenset(used - harmless),
            is_closed=not used.isdisjoint(closing),
        )
        found.append(router)
    return found


def list_closing_middlewares(spec: api.ServiceSpec) -> set[str]:
    """Return the middlewares in a service's labels that ask for a password or check an address."""
    return _list_middlewares(lower_keys(proxy.gather_labels(spec)), _CLOSING_TYPE)


def may_protect(spec: api.ServiceSpec) -> bool:
    """Return True if the service's labels for a proxy may keep a visitor out, here or elsewhere."""
    own, of_container = proxy.list_proxy_labels(spec)
    lowered = lower_keys(of_container | own)
    harmless = _list_harmless(lowered)
    for key in proxy.list_protections(spec):
        router, _, option = key.rpartition(".")
        # The add-on's health check has a middleware, and its labels must go back with its version.
        is_ping = lowered.get(f"{router}.service") == "ping@internal"
        if option != "middlewares" or (_list_used(lowered, router) - harmless and not is_ping):
            return True
    return bool(_list_middlewares(lowered, _PROTECTING_TYPE)) or any(
        "clientip(" in one.rule or (one.is_tcp and one.middlewares) for one in list_routers(spec)
    )


def _list_middlewares(lowered: Labels, types: re.Pattern[str]) -> set[str]:
    """Return the names of the middlewares of these types that the labels define."""
    keys = (key.split(".") for key in lowered if key.startswith(_ALL_MIDDLEWARES))
    return {parts[3] for parts in keys if types.fullmatch(parts[3:5][-1])}


def _list_harmless(lowered: Labels) -> set[str]:
    defined = _list_middlewares(lowered, _ANY_TYPE)
    return {"https-redirect", *defined} - _list_middlewares(lowered, _PROTECTING_TYPE)


def _list_used(lowered: Labels, router: str) -> set[str]:
    names = split_list(lowered.get(f"{router}.middlewares".lower(), "").lower())
    return {name.removesuffix("@swarm") for name in names}


def _find_path(rule: str) -> str:
    return min(_PATH.findall(rule.partition(EXCEPT)[0]), default="/")


def can_match(rule: str, host: str) -> bool:
    """Return True if the rule can match a request for this host, or if we can't tell."""

    def judge(matcher: str, text: str) -> int:
        if matcher in _PATTERN_MATCHERS:
            return _MAYBE if _can_pattern_match(text, host) else _NO
        return _YES if text in (host, "*", f"*.{host.partition('.')[2]}") else _NO

    return _evaluate(rule, judge) != _NO


def can_match_unnamed_host(rule: str) -> bool:
    """Return True unless the rule is limited to hosts that it names in full."""

    def judge(matcher: str, text: str) -> int:
        return _MAYBE if matcher in _PATTERN_MATCHERS or "*" in text else _NO

    return _evaluate(rule, judge) != _NO


def _can_pattern_match(pattern: str, host: str) -> bool:
    """Compare only the pattern's plain end, because a user's pattern could run for hours."""
    if re.search(r"\||\\[xpq0-9]", pattern):
        return True
    found = _REVERSED_END.match(pattern.removesuffix("$")[::-1])
    end = re.sub(r"[\\\[\]]", "", found[0][::-1] if found else "")
    return host.endswith(end) if pattern.endswith("$") else end in host


def _evaluate(rule: str, judge: Callable[[str, str], int]) -> int:
    """Return the rule's value. `judge` gives that of a matcher for hosts and one of its texts."""
    outer: list[tuple[int, int, int]] = []
    alternatives, conditions, sign = _NO, _YES, 1
    for token in _TOKEN.finditer(rule.lower()):
        if token[0] == "!":
            sign = -sign
        elif token[0] == "||":
            alternatives, conditions = max(alternatives, conditions), _YES
        elif token[0] == "(":
            outer.append((alternatives, conditions, sign))
            alternatives, conditions, sign = _NO, _YES, 1
        elif token[0] == ")" and outer:
            value = max(alternatives, conditions)
            alternatives, conditions, sign = outer.pop()
            conditions, sign = min(conditions, sign * value), 1
        elif matcher := token[1]:
            texts = (text[1:-1].removesuffix(".") for text in re.findall(_TEXT, token[2]))
            is_of_host = matcher in (*_HOST_MATCHERS, *_PATTERN_MATCHERS)
            values = [judge(matcher, text) for text in texts if is_of_host]
            conditions, sign = min(conditions, sign * max(values, default=_MAYBE)), 1
    return _MAYBE if outer else max(alternatives, conditions)


def list_bypasses(labels: Labels) -> Iterator[tuple[str, str]]:
    """Yield each router that outranks a protected one with its pages, and that one."""
    lowered, rule_by_router = lower_keys(labels), list_rules(labels)
    if not (protected := list_protected(labels)):
        return
    rank_by_router = {one: rank(lowered, one) for one in rule_by_router}
    hosts_by_router = {one: _list_only_hosts(rule) for one, rule in rule_by_router.items()}
    for other, (router, rule) in product(protected, rule_by_router.items()):
        hosts, other_hosts = hosts_by_router[router], hosts_by_router[other]
        is_apart = hosts and other_hosts and hosts.isdisjoint(other_hosts)
        is_near = not (is_apart or EXCEPT in rule)
        is_above = is_near and rank_by_router[router] >= rank_by_router[other]
        if is_above and is_wider(lowered, router, other, is_protected=router in protected):
            yield router, other


def rank(labels: Labels, router: str) -> int:
    """Return a router's priority. Without a label, that is the length of its rule."""
    return _read_priority(lower_keys(labels), router)


def _read_priority(lowered: Labels, router: str) -> int:
    priority = lowered.get(f"{router}.priority".lower(), "")[:_PRIORITY_DIGITS_MAX]
    is_number = priority.removeprefix("-").isdecimal()
    return (int(priority) if is_number else 0) or len(lowered[f"{router}.rule".lower()])


def list_raised_wildcards(old: Labels, new: Labels) -> Iterator[str]:
    """Yield the wildcards' routers that lose their priority, and so outrank other services."""
    lost = lower_keys(old).keys() - lower_keys(new).keys()
    for router, rule in list_rules(new).items():
        if _WILDCARD.search(rule) and f"{router}.priority".lower() in lost:
            yield router


def _list_only_hosts(rule: str) -> set[str]:
    """Return the hosts to which a rule is limited, or nothing if it may match others."""
    return set() if _WILDCARD.search(rule) else {host.lower() for host in HOST.findall(rule)}


def list_rules(labels: Labels) -> dict[str, str]:
    """Map each HTTP router to its rule."""
    routers = (one for one in sorted(labels.items()) if one[0].lower().startswith(ROUTERS))
    return {key[: -len(".rule")]: rule for key, rule in routers if key.lower().endswith(".rule")}


def is_small(labels: Labels) -> bool:
    rules = list_rules(labels).values()
    return len(rules) <= _ROUTERS_MAX and sum(map(len, rules)) <= _RULES_LENGTH_MAX


def list_protected(labels: Labels) -> list[str]:
    """Return the routers with a middleware that may refuse a visitor, or that we can't see."""
    lowered = lower_keys(labels)
    harmless = _list_harmless(lowered)
    compared = list_rules(labels) if is_small(labels) else ()
    return [router for router in compared if _list_used(lowered, router) - harmless]


def is_wider(lowered: Labels, router: str, other: str, *, is_protected: bool) -> bool:
    """Return True if a router could take requests that are meant for the protected `other`."""
    rule, other_rule = (lowered[f"{one}.rule".lower()] for one in (router, other))
    path, other_path = _find_path(rule), _find_path(other_rule)
    points, other_points = (lowered.get(f"{one}.entrypoints".lower()) for one in (router, other))
    if (points == "http") != (other_points == "http") or not other_path.startswith(path):
        return False
    # A further condition, such as the office's address, is an exception that the user has chosen.
    is_exception = rule.startswith(f"{other_rule} && ClientIP")
    return path != other_path or not (is_protected or is_exception)


def lower_keys(labels: Labels) -> dict[str, str]:
    return {key.lower(): value for key, value in labels.items()}
