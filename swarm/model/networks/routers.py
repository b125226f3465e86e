"""Compare the hand-written routers of one service, to find a page that skips its protection.

Traefik prefers the longer rule, so a list of hosts takes /admin from the router with the password.
Source: Traefik's reference, "Rules & Priority". A router is named by the beginning of its labels.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import product

from swarm import api
from swarm.model.networks.proxy import ROUTERS, is_enabled, split_list

MIDDLEWARES = "traefik.http.middlewares."
HOST = re.compile(r"host\(\s*[`\"]([^`\"]{0,252}[^`\".])\.?[`\"]\s*\)", re.IGNORECASE)
# With this text, a rule of the form (A) && !(B) leaves some requests to another router.
EXCEPT = ") && !("
_PATH = re.compile(r"(?<!!)path(?:prefix)?\(\s*[`\"]([^`\"]*)", re.IGNORECASE)
_WILDCARD = re.compile(r"hostregexp\(|host\(\s*[`\"]\*", re.IGNORECASE)
_PROTECTING_TYPE = re.compile(r"\w+auth|ip(allow|white)list|chain|plugin")
# The work grows with the square of both.
_ROUTERS_MAX, _RULES_LENGTH_MAX = 20, 16 << 10
_PRIORITY_DIGITS_MAX = 19  # Traefik reads it as a 64-bit number.

Labels = Mapping[str, str]


def gather_labels(spec: api.ServiceSpec) -> dict[str, str]:
    """Return the labels that Traefik gets. Without a domain, the container's routes count too."""
    own, of_container = spec.annotations.labels, spec.task.container.labels
    if spec.domains or not is_enabled(own):
        return dict(own)
    taken, prefixes = lower_keys(own), ("traefik.http", "traefik.tcp")
    keys = (key for key in sorted(of_container) if key.lower().startswith(prefixes))
    return {**own, **{key: of_container[key] for key in keys if key.lower() not in taken}}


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
    lowered = lower_keys(labels)
    priority = lowered.get(f"{router}.priority".lower(), "")[:_PRIORITY_DIGITS_MAX]
    return int(priority) if priority.isdecimal() else len(lowered[f"{router}.rule".lower()])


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
    defined = [key.split(".")[3:5] for key in lowered if key.startswith(MIDDLEWARES)]
    protecting = {one[0] for one in defined if _PROTECTING_TYPE.fullmatch(one[-1])}
    harmless = {"https-redirect", *(one[0] for one in defined)} - protecting

    def is_protected(router: str) -> bool:
        names = split_list(lowered.get(f"{router}.middlewares".lower(), "").lower())
        return any(name.removesuffix("@swarm") not in harmless for name in names)

    return list(filter(is_protected, list_rules(labels))) if is_small(labels) else []


def is_wider(lowered: Labels, router: str, other: str, *, is_protected: bool) -> bool:
    """Return True if a router could take requests that are meant for the protected `other`."""
    rule, other_rule = (lowered[f"{one}.rule".lower()] for one in (router, other))
    path, other_path = (
        min(_PATH.findall(one.partition(EXCEPT)[0]), default="/") for one in (rule, other_rule)
    )
    points, other_points = (lowered.get(f"{one}.entrypoints".lower()) for one in (router, other))
    if (points == "http") != (other_points == "http") or not other_path.startswith(path):
        return False
    # A further condition, such as the office's address, is an exception that the user has chosen.
    is_exception = rule.startswith(f"{other_rule} && ClientIP")
    return path != other_path or not (is_protected or is_exception)


def lower_keys(labels: Labels) -> dict[str, str]:
    return {key.lower(): value for key, value in labels.items()}
