"""Traefik's configuration leaves no way around a domain's protections."""

import re
from dataclasses import replace

import pytest

from swarm.gateways.certificates.domains import Domain
from swarm.gateways.certificates.traefik import render_configuration
from swarm.model.services.sites import NO_ROUTE_HEADER, VISIT_USER_AGENT

SITE = Domain("a.org", "10.0.2.7", 80)
LOCKED = replace(SITE, passwords={"ann": "hash"}, allow=["::1/128"], middlewares=["a", "b@file"])
OWN = render_configuration([], [])["http"]


def render(*domains: Domain, trusted=(), closed=()) -> dict:
    """Return the sections without the entries that exist for no domain."""
    http = render_configuration(domains, [], trusted, closed)["http"]
    return {
        kind: {k: v for k, v in http[kind].items() if k not in OWN.get(kind, ())} for kind in http
    }


def test_tls_section_exists_only_with_certificates() -> None:
    assert "tls" not in render_configuration([SITE], [])
    tls = render_configuration([], [("chain", "key")])["tls"]
    assert tls == {"certificates": [{"certFile": "chain", "keyFile": "key"}]}


@pytest.mark.parametrize("pair", ["http http", "https https", "grpc h2c"])
def test_domain_leads_to_its_address_and_port(pair: str) -> None:
    protocol, scheme = pair.split()
    http = render(replace(SITE, protocol=protocol))
    servers = [{"url": f"{scheme}://10.0.2.7:80"}]
    assert http["services"]["a_org"]["loadBalancer"]["servers"] == servers


def test_connections_are_kept_only_within_one_pool() -> None:
    found = [render(replace(SITE, pool=pool))["serversTransports"].popitem() for pool in (0, 1, 2)]
    assert len(dict(found)) == 3
    assert [transport["maxIdleConnsPerHost"] > 0 for _, transport in found] == [False, True, True]


@pytest.mark.parametrize(
    ("state", "closed", "services"),
    [
        ("serving", [], ["once", "twice"]),
        ("serving", [SITE.target], ["gated", "gated"]),
        ("restarting", [], ["gated", "gated"]),
        ("down", [], ["gated", "gated"]),
    ],
)
def test_gate_comes_first_only_while_a_site_is_down(state: str, closed, services) -> None:
    routers = render(replace(SITE, state=state), closed=closed)["routers"]
    assert [routers[name]["service"] for name in ("a_org", "a_org~get")] == [
        f"a_org~{one}" for one in services
    ]


def test_path_leaves_out_only_the_next_longer_ones() -> None:
    paths = ("", "/a", "/a/b/c", "/ab")
    routers = render(*(replace(SITE, path=path) for path in paths))["routers"]
    a, c, ab = (f"(Path(`{path}`) || PathPrefix(`{path}/`))" for path in paths[1:])
    inside = routers["a_org/ab"]["rule"].split(" && ")[-1]
    assert [routers[f"a_org{path}"]["rule"].split(" && ")[1:] for path in paths] == [
        [f"!{a}", f"!{ab}"],
        [a, inside, f"!{c}"],
        [c, inside],
        [ab, inside],
    ]


def test_hidden_dot_segment_cannot_leave_a_path() -> None:
    leaving = ["..%2Fb", "%2e%2E%2fb", "..;/b", "..%3B/b", "..\\b", "..%5Cb", "x%2F..", "x\\..\\b"]
    leaving += ["%252e%252e/b", "..%252Fb"]
    staying = ["", "100%25", "a..b", "a%2Fb", "..b", "b..", "...", ".well-known/x"]
    for router in render(replace(SITE, path="/a"))["routers"].values():
        (pattern,) = re.findall(r"&& !PathRegexp\(`(.*?)`\)", router["rule"])
        assert [one for one in leaving + staying if re.search(pattern, f"/a/{one}")] == leaving


def test_path_is_stripped_after_all_protections() -> None:
    http = render(replace(LOCKED, path="/api", strip_path=True))
    for router in http["routers"].values():
        assert http["middlewares"][router["middlewares"][-1]] == {
            "stripPrefix": {"prefixes": ["/api"]}
        }


def test_missing_hand_written_router_has_a_stand_in() -> None:
    routers = render(replace(SITE, labelled_rules=["Path(`/a`) || Path(`/b`)"]))["routers"]
    stand_in = routers.pop("a_org~missing-0")
    assert stand_in["rule"] == "Host(`a.org`) && (Path(`/a`) || Path(`/b`))"
    highest = max(router["priority"] for router in routers.values())
    assert highest < stand_in["priority"] < len("Host(`a.org`)")


@pytest.mark.parametrize("trusted", [[], ["10.0.0.0/8"]])
def test_each_router_has_all_protections_in_order(trusted: list[str]) -> None:
    http = render(LOCKED, trusted=trusted)
    assert len(http["routers"]) == (4 if trusted else 2)
    for router in http["routers"].values():
        allow, login, *named = router["middlewares"]
        assert http["middlewares"][allow]["ipAllowList"]["sourceRange"] == ["::1/128"]
        assert http["middlewares"][login]["basicAuth"]["users"] == ["ann:hash"]
        assert named == ["a@swarm", "b@file"]
        # Only a trusted proxy may name the visitor's address.
        is_forwarded = "&& (ClientIP(`10.0.0.0/8`))" in router["rule"]
        assert ("ipStrategy" in http["middlewares"][allow]["ipAllowList"]) == is_forwarded


def test_host_of_a_hand_written_rule_has_only_port_443() -> None:
    routers = render(replace(SITE, has_labels=True))["routers"].values()
    assert [router["entryPoints"] for router in routers] == [["https"]] * 2


def test_redirect_needs_no_service() -> None:
    http = render(Domain("www.a.org", redirect="a.org"))
    [middleware] = http["middlewares"].values()
    assert middleware["redirectRegex"]["replacement"] == "https://a.org"
    assert {router["service"] for router in http["routers"].values()} == {"noop@internal"}
    assert not http["services"]


def test_name_ranks_between_wildcard_and_hand_written_rule() -> None:
    name, wildcard = (
        [router["priority"] for router in render(replace(SITE, name=one))["routers"].values()]
        for one in ("a.b", "*.a-long-name.org")
    )
    assert OWN["routers"]["no-route"]["priority"] < min(wildcard)
    assert max(wildcard) < min(name) <= max(name) < len("Host(`a.b`)")


@pytest.mark.parametrize("entry", [LOCKED, replace(SITE, path="/api", allow=["::1/128"])])
def test_wildcard_never_serves_what_a_name_lacks(entry: Domain) -> None:
    wildcard, locked = replace(SITE, name="*.a.org"), replace(entry, name="admin.a.org")
    rules = [router["rule"] for router in render(wildcard, locked)["routers"].values()]
    assert ["!Host(`admin.a.org`)" in rule for rule in rules if "`*." in rule] == [True, True]


def test_wildcard_serves_the_other_paths_of_a_name() -> None:
    wildcard, api = replace(LOCKED, name="*.a.org"), replace(LOCKED, name="b.a.org", path="/api")
    assert render(wildcard, api)["routers"]["_a_org"]["rule"] == "Host(`*.a.org`)"


def test_similar_domains_share_no_entry() -> None:
    names = ("a.b.org", "a-b.org", "*.a.b.org", "a.b.org-get", "a.b.org.get")
    domains = [replace(LOCKED, name=name) for name in names]
    domains += [replace(LOCKED, path=path) for path in ("/a", "/a~get", "/a.b", "/a_b")]
    http = render(*domains)
    assert {kind: len(entries) for kind, entries in http.items()} == {
        kind: len(domains) * len(entries) for kind, entries in render(LOCKED).items()
    }


def test_challenge_is_answered_on_both_ports_before_all_else() -> None:
    challenges, redirect = OWN["routers"]["challenges"], OWN["routers"]["to-https"]
    assert challenges["entryPoints"] == ["http", "https"]
    assert challenges["priority"] > redirect["priority"]
    assert "X-Forwarded-Proto" in redirect["rule"]


def test_visits_recognize_a_missing_route() -> None:
    assert f"`{VISIT_USER_AGENT}`" in OWN["routers"]["no-route"]["rule"]
    assert NO_ROUTE_HEADER in OWN["middlewares"]["no-route"]["headers"]["customResponseHeaders"]
