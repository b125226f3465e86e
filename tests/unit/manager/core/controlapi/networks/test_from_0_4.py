"""The labels of 0.4.0 become domains, and no page loses its password on the way."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.networks import domains
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store.objects import replacement_of
from swarm.model import from_0_4
from swarm.model.cluster.features import FEATURE_LEVEL_MIN
from swarm.model.messages import copy_with
from swarm.model.networks.domains import format_domain
from swarm.model.networks.proxy import list_proxy_labels
from swarm.model.services.updates import is_paused
from tests.support.cores.routed_cluster import create_network
from tests.support.cores.stacks_with_users import PASSWORD_HASH, StacksWithDomains, site_of
from tests.support.users import ROOT

ROUTERS = "traefik.http.routers"
PORT = "traefik.http.services.shop_web-80.loadbalancer.server.port"
# 0.4.0 has written these labels for `x-domains: [a.test:80, www.a.test:80]`.
GENERATED = {
    "traefik.enable": "true",
    "traefik.swarm.lbswarm": "true",
    f"{ROUTERS}.shop_web-80.rule": "Host(`a.test`) || Host(`www.a.test`)",
    f"{ROUTERS}.shop_web-80.tls": "true",
    f"{ROUTERS}.shop_web-80.service": "shop_web-80",
    PORT: "80",
}
REDIRECT = {
    f"{ROUTERS}.shop_web-redirect-1.rule": "Host(`b.test`)",
    f"{ROUTERS}.shop_web-redirect-1.tls": "true",
    f"{ROUTERS}.shop_web-redirect-1.service": "noop@internal",
    f"{ROUTERS}.shop_web-redirect-1.middlewares": "shop_web-redirect-1",
    "traefik.http.middlewares.shop_web-redirect-1.redirectregex.regex": "^https?://[^/]+",
    "traefik.http.middlewares.shop_web-redirect-1.redirectregex.replacement": "https://a.test",
    "traefik.http.middlewares.shop_web-redirect-1.redirectregex.permanent": "true",
}
AUTH = {"traefik.http.middlewares.auth.basicauth.users": f"ann:{PASSWORD_HASH}"}
WHOLE_SITE = AUTH | {f"{ROUTERS}.shop_web-80.middlewares": "auth"}
ONE_PATH = AUTH | {
    f"{ROUTERS}.admin.rule": "Host(`a.test`) && PathPrefix(`/a`)",
    f"{ROUTERS}.admin.middlewares": "auth",
}
OLD_ADDON = {"traefik.http.middlewares.traefik-retry-get.retry.status": "502"}


def old_site(labels: dict[str, str], of_container: dict[str, str] | None = None) -> api.ServiceSpec:
    spec = site_of("shop_web", "", labels)
    spec.task.container.labels.update(of_container or {})
    spec.task.networks.add(network_id="traefik-public")
    return spec


@pytest.fixture
def cluster() -> StacksWithDomains:
    made = StacksWithDomains()
    create_network(made, "traefik-public")
    return made


def set_level(cluster, level: int) -> None:
    row = copy_with(cluster.store.cluster(), feature_level=level)
    cluster.apply([api.Transaction(changes=[replacement_of(row)])])


def deploy(cluster, spec: api.ServiceSpec) -> api.ServiceSpec:
    cluster.deploy(ROOT, "shop", spec)
    return cluster.store.current_spec(cluster.id_of("shop_web"))


def test_generated_labels_become_domains(cluster) -> None:
    stored = deploy(cluster, old_site(GENERATED | REDIRECT))
    entries = list(map(format_domain, stored.domains))
    assert entries == ["a.test:80", "b.test=a.test", "www.a.test:80"]
    assert list_proxy_labels(stored) == ({}, {})


@pytest.mark.parametrize("is_on_container", [False, True])
def test_password_of_a_site_stays_without_new_tasks(cluster, is_on_container: bool) -> None:
    spec = old_site(GENERATED, WHOLE_SITE) if is_on_container else old_site(GENERATED | WHOLE_SITE)
    level = cluster.store.cluster().feature_level
    set_level(cluster, FEATURE_LEVEL_MIN)
    assert not deploy(cluster, spec).domains
    cluster.run()
    before = cluster.task_of("shop_web").id
    set_level(cluster, level)
    stored = deploy(cluster, spec)
    assert [list(one.middlewares) for one in stored.domains] == [["auth"], ["auth"]]
    assert stored.annotations.labels.items() >= {*AUTH.items(), (PORT, "80")}
    cluster.run()
    assert cluster.task_of("shop_web").id == before
    assert service.normalize_spec(cluster.store, stored, stored) == stored


def test_new_domain_cannot_skip_a_containers_password(cluster) -> None:
    stored = copy_with(deploy(cluster, old_site(GENERATED, WHOLE_SITE)))
    stored.domains.add(name="c.test", port=80)
    with pytest.raises(InvalidRequest, match="would have no effect"):
        deploy(cluster, stored)


def test_password_of_a_path_still_covers_www(cluster) -> None:
    stored = deploy(cluster, old_site(GENERATED, ONE_PATH))
    rule = "(Host(`a.test`) || Host(`www.a.test`)) && PathPrefix(`/a`)"
    assert len(stored.domains) == 2
    assert stored.annotations.labels[f"{ROUTERS}.admin.rule"] == rule
    assert stored.annotations.labels[f"{ROUTERS}.admin.middlewares"] == "auth"


def test_domain_on_another_port_needs_no_password(cluster) -> None:
    stored = copy_with(deploy(cluster, old_site(GENERATED, WHOLE_SITE)))
    stored.domains.add(name="c.test", port=81)
    assert len(deploy(cluster, stored).domains) == 3


def test_sites_password_does_not_replace_that_of_a_path() -> None:
    office = {f"{ROUTERS}.shop_web-80.middlewares": "office@file"}
    found = from_0_4.spell_out(old_site(GENERATED | ONE_PATH | office)).annotations.labels
    assert found[f"{ROUTERS}.shop_web-80.rule"].endswith(f"!({found[f'{ROUTERS}.admin.rule']})")


def test_port_stays_for_the_router_of_another_service() -> None:
    other = site_of("shop_api", "", {f"{ROUTERS}.admin.service": "shop_web-80@swarm"})
    assert from_0_4.convert_domains(old_site(GENERATED), [other]).annotations.labels[PORT] == "80"


@pytest.mark.parametrize(
    "labels",
    [
        {f"{ROUTERS}.shop_web-80.tls.options": "clients@file"},
        {f"{ROUTERS}.shop_web-80.rule": "Host(`a.test`) && ClientIP(`192.0.2.1`)"},
        {f"{ROUTERS}.shop_web-80.entrypoints": "traefik"},
        {"traefik.http.services.shop_web-80.loadbalancer.sticky.cookie": "true"},
        {"traefik.enable": "false"},
        {f"{ROUTERS}.Shop_web-80.rule": "Host(`b.test`)"},
        REDIRECT | {f"{ROUTERS}.shop_web-redirect-1.middlewares": "auth"},
        REDIRECT | {f"{ROUTERS}.shop_web-redirect-1.tls.options": "clients@file"},
        ONE_PATH | {f"{ROUTERS}.admin.rule": "PathPrefix(`/a`)"},
    ],
)
def test_router_that_no_domain_can_replace_stays(labels: dict[str, str]) -> None:
    spec = old_site(GENERATED | labels)
    assert from_0_4.convert_domains(spec, []) == spec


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
    spec = from_0_4.spell_out(old_site(labels, ONE_PATH | {f"{ROUTERS}.admin.rule": rule}))
    found = spec.annotations.labels
    assert found[f"{ROUTERS}.{name}.rule"].endswith(f" && !({found[f'{ROUTERS}.admin.rule']})")
    assert "!" not in found[f"{ROUTERS}.admin.rule"]
    assert from_0_4.spell_out(spec) == spec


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
    converted = from_0_4.convert_domains(spec, [])
    assert converted.domains
    assert ("!" in converted.annotations.labels[f"{ROUTERS}.open.rule"]) == is_excluded


@pytest.mark.parametrize("rule", ["Host(`*.test`)", "HostRegexp(`^.+[.]test$`)"])
def test_wildcard_ranks_below_all_names(rule: str) -> None:
    spec = from_0_4.spell_out(old_site({"traefik.enable": "true", f"{ROUTERS}.all.rule": rule}))
    assert spec.annotations.labels[f"{ROUTERS}.all.priority"] == "2"


def test_spelled_out_labels_are_never_refused(cluster) -> None:
    labels = {"traefik.enable": "true", f"{ROUTERS}.own.rule": "Host(`a.test`) || Host(`b.test`)"}
    old = old_site(labels | {f"{ROUTERS}.own.service": "blog_web-80"})
    domains.check_spec(cluster.store, from_0_4.spell_out(old), old)


@pytest.mark.parametrize("other", [site_of("a", "a.test:80"), site_of("traefik_t", "", OLD_ADDON)])
def test_taken_domain_or_old_addon_prevents_conversion(other: api.ServiceSpec) -> None:
    assert not from_0_4.convert_domains(old_site(GENERATED), [other]).domains


@pytest.mark.parametrize("hosts", [500, 5000])
def test_hostile_rule_is_left_alone(hosts: int) -> None:
    rule = " || ".join(["Host(`a.test.`)"] * hosts) + " x"
    spec = old_site(GENERATED | {f"{ROUTERS}.shop_web-80.rule": rule})
    assert from_0_4.convert_domains(spec, []) == spec


@pytest.mark.parametrize(("routers", "path"), [(200, "/"), (1, "/" * 50_000)], ids=["many", "long"])
def test_huge_routes_are_left_alone(routers: int, path: str) -> None:
    rules = {f"{ROUTERS}.r{n}.rule": f"Host(`a.test`) && Path(`{path}`)" for n in range(routers)}
    spec = old_site(GENERATED | rules)
    assert from_0_4.convert_domains(spec, []) == spec


def test_paused_update_is_not_resumed_by_a_conversion(cluster) -> None:
    level, spec = cluster.store.cluster().feature_level, old_site(GENERATED)
    set_level(cluster, FEATURE_LEVEL_MIN)
    deploy(cluster, spec)
    spec.task.container.image = "bad"
    deploy(cluster, spec)
    row = copy_with(cluster.store.service_by_name("shop_web"))
    row.update.state = api.UPDATE_STATE_PAUSED
    cluster.apply([api.Transaction(changes=[replacement_of(row)])])
    set_level(cluster, level)
    spec.replicated.replicas = 2
    assert not deploy(cluster, spec).domains
    assert is_paused(cluster.store.service_by_name("shop_web"))


@pytest.mark.parametrize("addon", [OLD_ADDON, {}])
def test_only_the_old_addon_reads_changed_own_labels(addon: dict[str, str]) -> None:
    by_hand = {key.replace("shop_web-80", "by_hand"): value for key, value in GENERATED.items()}
    specs = [old_site(by_hand), old_site(GENERATED), site_of("traefik_traefik", "", addon)]
    from_0_4.spell_out_all(specs)
    is_ranked = [any(key.endswith(".priority") for key in one.annotations.labels) for one in specs]
    assert is_ranked == [bool(addon), True, False]


def test_containers_password_counts_after_a_rollback() -> None:
    specs = [old_site({"traefik.enable": "true"}, ONE_PATH), old_site({}, ONE_PATH)]
    from_0_4.spell_out_all(specs)
    assert [one.annotations.labels.items() >= ONE_PATH.items() for one in specs] == [True, False]


@pytest.mark.parametrize(
    ("wider", "is_warned"),
    [
        ({"rule": "Host(`a.test`) || Host(`www.a.test`)"}, True),
        ({"rule": "Host(`a.test`)", "priority": "100"}, True),
        ({"rule": "Host(`a.test`)"}, False),
        ({"rule": "Host(`b.test`) || Host(`www.b.test`)"}, False),
        ({"rule": "Host(`a.test`) || Host(`www.a.test`)", "entrypoints": "http"}, False),
    ],
)
def test_deployment_warns_if_a_wider_router_wins(cluster, wider, is_warned: bool) -> None:
    labels = {f"{ROUTERS}.all.{option}": value for option, value in wider.items()}
    spec = old_site({"traefik.enable": "true"} | ONE_PATH | labels)
    found = " ".join(domains.warn_of_labels(cluster.store, spec))
    assert ("prefers the router all to admin" in found) == is_warned
    assert not list(from_0_4.list_bypasses(from_0_4.spell_out(spec)))
