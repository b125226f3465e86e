"""The labels of 0.4.0 become domains, and no page loses its password on the way."""

from itertools import combinations

import pytest

from swarm import api
from swarm.migrations import from_0_5
from swarm.migrations.from_0_4.domains import convert_domains, list_used_services
from swarm.migrations.from_0_4.routes import move_container_middlewares, spell_out
from swarm.model.networks.domains import format_domain
from swarm.model.networks.proxy import gather_labels, list_proxy_labels
from swarm.model.networks.routers import HOST, list_bypasses
from tests.support.cores.stacks_with_users import site_of
from tests.support.upgrades.old_labels import (
    BY_HAND,
    GENERATED,
    ONE_PATH,
    PORT,
    REDIRECT,
    ROUTERS,
    WHOLE_SITE,
    old_site,
)


def convert(spec: api.ServiceSpec, *others: api.ServiceSpec) -> api.ServiceSpec:
    return convert_domains(
        move_container_middlewares(spell_out(spec)), {*list_used_services(others)}
    )


def test_generated_labels_become_domains() -> None:
    spec = convert(old_site(GENERATED | REDIRECT))
    assert list(map(format_domain, spec.domains)) == ["a.test:80", "b.test=a.test", "www.a.test:80"]
    assert list_proxy_labels(spec) == ({}, {})


def test_password_of_a_path_still_covers_www() -> None:
    spec = convert(old_site(GENERATED, ONE_PATH))
    rule = "(Host(`a.test`) || Host(`www.a.test`)) && PathPrefix(`/a`)"
    assert len(spec.domains) == 2
    assert spec.annotations.labels[f"{ROUTERS}.admin.rule"] == rule
    assert spec.annotations.labels[f"{ROUTERS}.admin.middlewares"] == "auth"


def test_sites_password_does_not_replace_that_of_a_path() -> None:
    office = {f"{ROUTERS}.shop_web-80.middlewares": "office@file"}
    found = gather_labels(spell_out(old_site(GENERATED | ONE_PATH | office)))
    assert found[f"{ROUTERS}.shop_web-80.rule"].endswith(f"!({found[f'{ROUTERS}.admin.rule']})")


def test_port_stays_for_the_router_of_another_service() -> None:
    other = site_of("shop_api", "", {f"{ROUTERS}.admin.service": "shop_web-80@swarm"})
    assert convert(old_site(GENERATED), other).annotations.labels[PORT] == "80"


@pytest.mark.parametrize(
    "labels",
    [
        {f"{ROUTERS}.shop_web-80.tls.options": "clients@file"},
        {f"{ROUTERS}.shop_web-80.rule": "Host(`a.test`) && ClientIP(`192.0.2.1`)"},
        {f"{ROUTERS}.shop_web-80.entrypoints": "traefik"},
        {f"{ROUTERS}.shop_web-80.priority": "100"},
        {f"{ROUTERS}.shop_web-80.rule": "(Host(`a.test`)) && !(Path(`/secret`))"},
        {"traefik.http.services.shop_web-80.loadbalancer.sticky.cookie": "true"},
        {"traefik.enable": "false"},
        {f"{ROUTERS}.Shop_web-80.rule": "Host(`b.test`)"},
        REDIRECT | {f"{ROUTERS}.shop_web-redirect-1.middlewares": "auth"},
        REDIRECT | {f"{ROUTERS}.shop_web-redirect-1.tls.options": "clients@file"},
        ONE_PATH | {f"{ROUTERS}.admin.rule": "PathPrefix(`/a`)"},
    ],
)
def test_router_that_no_domain_can_replace_is_refused(labels: dict[str, str]) -> None:
    spec = old_site(GENERATED | labels)
    with pytest.raises(ValueError, match=r"routers|no effect"):
        convert(spec)


@pytest.mark.parametrize("rule", ["Host(`a.test`)", "Host(`a.test`) && Path(`/a`)", "Path(`/a`)"])
@pytest.mark.parametrize("name", ["shop_web-80", "by_hand"])
@pytest.mark.parametrize(
    "wider",
    [
        {},
        {"priority": "100"},
        {"middlewares": "zip"},
        {"rule": "Host(`a.test`) && !PathPrefix(`/static`)"},
    ],
)
def test_wider_router_excludes_the_protected_rule(rule: str, name: str, wider) -> None:
    labels = {key.replace("shop_web-80", name): value for key, value in GENERATED.items()}
    labels |= {f"{ROUTERS}.{name}.{option}": value for option, value in wider.items()}
    labels["traefik.http.middlewares.zip.compress"] = "true"
    spec = spell_out(old_site(labels, ONE_PATH | {f"{ROUTERS}.admin.rule": rule}))
    found = gather_labels(spec)
    assert found[f"{ROUTERS}.{name}.rule"].endswith(f" && !({found[f'{ROUTERS}.admin.rule']})")
    assert "!" not in found[f"{ROUTERS}.admin.rule"]
    assert spell_out(spec) == spec


@pytest.mark.parametrize(
    ("rule", "is_excluded"),
    [
        ("Host(`a.test`)", True),
        ("Host(`a.test`) && PathPrefix(`/public`)", False),
        ("Host(`a.test`) || Host(`www.a.test`) && ClientIP(`192.0.2.1`)", False),
    ],
)
def test_only_a_narrower_router_skips_a_sites_password(rule: str, is_excluded: bool) -> None:
    spec = old_site(GENERATED | WHOLE_SITE | {f"{ROUTERS}.open.rule": rule})
    converted = convert(spec)
    assert converted.domains
    assert ("!" in converted.annotations.labels[f"{ROUTERS}.open.rule"]) == is_excluded


@pytest.mark.parametrize("rule", ["Host(`*.test`)", "HostRegexp(`^.+[.]test$`)"])
def test_wildcard_ranks_below_all_names(rule: str) -> None:
    spec = spell_out(old_site({"traefik.enable": "true", f"{ROUTERS}.all.rule": rule}))
    assert spec.annotations.labels[f"{ROUTERS}.all.priority"] == "2"


@pytest.mark.parametrize("hosts", [500, 5000])
def test_hostile_rule_is_refused(hosts: int) -> None:
    rule = " || ".join(["Host(`a.test.`)"] * hosts) + " x"
    spec = old_site(GENERATED | {f"{ROUTERS}.shop_web-80.rule": rule})
    with pytest.raises(ValueError, match=r"routers|no effect"):
        convert(spec)


@pytest.mark.parametrize(("routers", "path"), [(200, "/"), (1, "/" * 50_000)], ids=["many", "long"])
def test_huge_routes_are_refused(routers: int, path: str) -> None:
    rules = {f"{ROUTERS}.r{n}.rule": f"Host(`a.test`) && Path(`{path}`)" for n in range(routers)}
    spec = old_site(GENERATED | rules)
    with pytest.raises(ValueError, match=r"routers|no effect"):
        convert(spec)


ROUTER_CHOICES = [
    WHOLE_SITE,
    ONE_PATH,
    {f"{ROUTERS}.open.rule": "Host(`a.test`) || Host(`www.b.test`) || Host(`b.test`)"},
    {f"{ROUTERS}.deep.rule": "Host(`a.test`) && Path(`/a/b`)", f"{ROUTERS}.deep.middlewares": "x"},
    {f"{ROUTERS}.office.rule": "Host(`a.test`) || Host(`www.a.test`) && ClientIP(`192.0.2.1`)"},
    {f"{ROUTERS}.\u0391\u03a3.rule": "Host(`*.test`)"},
]


@pytest.mark.parametrize("count", range(len(ROUTER_CHOICES) + 1))
def test_second_conversion_changes_nothing(count: int) -> None:
    for chosen in combinations(ROUTER_CHOICES, count):
        labels = {key: value for one in chosen for key, value in one.items()}
        for old in (old_site(GENERATED | labels), old_site(GENERATED, labels)):
            spec = spell_out(old)
            assert spell_out(spec) == spec
            assert not list(list_bypasses(gather_labels(spec)))


def test_list_of_hosts_ranks_as_its_shortest_name() -> None:
    shortest = len("Host(`a.test`)")
    labels = spell_out(old_site(BY_HAND | GENERATED)).annotations.labels
    assert labels[f"{ROUTERS}.by_hand.priority"] == str(shortest)
    assert labels[f"{ROUTERS}.shop_web-80.priority"] == str(shortest - 1)


def test_path_gets_only_the_www_names_of_the_site() -> None:
    hosts = ["a.test", "www.a.test", "b.test", "www.b.test", "c.test"]
    site = {f"{ROUTERS}.shop_web-80.rule": " || ".join(f"Host(`{one}`)" for one in hosts)}
    path = {f"{ROUTERS}.admin.rule": "(Host(`a.test`) || Host(`b.test`) || Host(`c.test`))"}
    rule = gather_labels(spell_out(old_site(GENERATED | site, ONE_PATH | path)))[min(path)]
    assert sorted(HOST.findall(rule)) == sorted(hosts)


@pytest.mark.parametrize("labels", [BY_HAND, GENERATED | {"traefik.enable": "false"}])
def test_container_keeps_a_middleware_that_no_domain_gets(labels) -> None:
    spec = old_site(labels, WHOLE_SITE)
    assert move_container_middlewares(spec) == spec


def test_containers_routes_count_only_without_a_domain() -> None:
    spec = old_site({"traefik.enable": "true"}, ONE_PATH)
    assert gather_labels(spec).items() >= ONE_PATH.items()
    spec.domains.add(name="a.test", port=80)
    assert gather_labels(spec) == dict(spec.annotations.labels)


def test_earlier_revision_without_a_bypass_stays() -> None:
    assert from_0_5.protect_earlier(old_site(BY_HAND)) == old_site(BY_HAND)
