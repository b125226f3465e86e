"""A domain has one service, and loses no protection in silence (docs/design/domains.md)."""

from ipaddress import ip_address, ip_network

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.networks import domains, networks
from swarm.manager.core.controlapi.networks.served_domains import list_served
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.controlapi.warnings.services import find_warnings
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.store.domains import list_services_with_domains
from swarm.manager.core.store.objects import replacement_of
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.cores.routed_cluster import create_network
from tests.support.cores.stacks_with_users import (
    PASSWORD_HASH,
    StacksWithDomains,
    StacksWithUsers,
    site_of,
    spec_of,
    stack_request,
)
from tests.support.upgrades.old_labels import ONE_PATH
from tests.support.users import ROOT

ROUTERS = "traefik.http.routers"
LOGIN = {"passwords": {"ann": PASSWORD_HASH}}
AUTH = {"traefik.http.middlewares.auth.basicauth.users": f"ann:{PASSWORD_HASH}"}
ADMIN = AUTH | {
    f"{ROUTERS}.admin.rule": "Host(`a.test`) && PathPrefix(`/admin`)",
    f"{ROUTERS}.admin.middlewares": "auth",
}
WHOLE = ADMIN | {
    "traefik.enable": "true",
    "traefik.http.services.admin.loadbalancer.server.port": "80",
}


@pytest.fixture
def cluster() -> StacksWithDomains:
    made = StacksWithDomains()
    create_network(made, "traefik-public")
    return made


def build(cluster, name: str, *specs: api.ServiceSpec) -> api.Transaction:
    request = stack_request(name, *specs)
    return stack.deploy(cluster.store, request, cluster.ids, cluster.now_ns, "")[0]


def list_owners(cluster) -> dict[str, str]:
    rows = list_services_with_domains(cluster.store)
    return {name: row.name for row in rows for name in row.domain_names}


def public_site(labels: dict[str, str], entries: str = "a.test:80") -> api.ServiceSpec:
    spec = site_of("shop_web", entries, labels)
    spec.task.networks.add(network_id="traefik-public")
    return spec


def test_only_one_of_two_concurrent_claims_succeeds(cluster) -> None:
    specs = [site_of("a_web", "a.test:80"), site_of("b_web", "b.test:80 a.test=b.test")]
    for spec in specs:
        spec.task.ClearField("networks")
    results = cluster.apply(
        [service.create(cluster.store, s, cluster.ids, "") for s in specs]
    ).results
    assert results[0].code == api.RESULT_OK
    assert "can't have the domain a.test, because a_web has it" in results[1].message
    assert list_owners(cluster) == {"bank.test": "bank_web", "a.test": "a_web"}


@pytest.mark.parametrize("order", [1, -1])
def test_domain_moves_between_services_in_one_deployment(cluster, order: int) -> None:
    specs = [spec_of("bank_web"), site_of("bank_new", "bank.test:80")]
    cluster.deploy(ROOT, "bank", *specs[::order])
    assert list_owners(cluster) == {"bank.test": "bank_new"}


def test_domain_is_free_when_its_service_is_removed(cluster) -> None:
    # The reconciler hasn't deleted the service's revision yet.
    cluster.apply([objects.remove(cluster.store, api.Service, cluster.id_of("bank_web"), "")])
    cluster.deploy(ROOT, "shop", site_of("shop_web", "bank.test:80"))
    assert list_owners(cluster) == {"bank.test": "shop_web"}


def test_no_rollback_takes_back_a_domain(cluster) -> None:
    text = "task {container {image: 'bad'}} update {failure_action: UPDATE_FAILURE_ACTION_ROLLBACK}"
    cluster.deploy(ROOT, "bank", spec_of("bank_web", text))
    cluster.deploy(ROOT, "shop", site_of("shop_web", "bank.test:80"))
    key = cluster.id_of("bank_web")
    change = service.rollback(cluster.store, key, 0, cluster.now_ns, "")
    assert "doesn't bring back bank.test" in next(domains.warn_of_changes(cluster.store, change))
    cluster.report(cluster.task_of("bank_web"), api.TASK_STATE_FAILED)
    cluster.run()
    assert "doesn't bring back bank.test" in cluster.store.service(key).update.message
    assert list_owners(cluster) == {"bank.test": "shop_web"}


def test_two_stacks_cannot_take_paths_of_a_name_at_once(cluster) -> None:
    specs = [site_of(f"{x}_web", f"a.test/{x}:80", {STACK_LABEL: x}) for x in "ab"]
    for spec in specs:
        spec.task.ClearField("networks")
    changes = [service.create(cluster.store, spec, cluster.ids, "") for spec in specs]
    results = cluster.apply(changes).results
    assert "because a_web has it" in results[1].message


def test_path_waits_until_all_nodes_are_upgraded(cluster) -> None:
    row = copy_with(cluster.store.cluster(), feature_level=5)
    cluster.apply([api.Transaction(changes=[replacement_of(row)])])
    with pytest.raises(InvalidRequest, match="cluster upgrade"):
        build(cluster, "shop", site_of("shop_web", "a.test/api:80"))


@pytest.mark.parametrize(
    ("old", "entries", "new", "warning"),
    [
        ({}, "", {}, "The cluster no longer serves a.test."),
        ({}, "b.test:80", {}, "The cluster no longer serves a.test."),
        (LOGIN, "a.test:80", {}, "a.test no longer has a password."),
        ({"allow": ["::1/128"]}, "a.test:80", LOGIN, "a.test no longer has a list of allowed"),
        ({"middlewares": ["sso"]}, "a.test:80", {}, "a.test no longer has the middleware sso."),
        (LOGIN, "a.test:81 b.test:80 c.test=a.test", LOGIN, ""),
        ({}, "a.test:80", LOGIN, ""),
    ],
)
def test_lost_domain_or_protection_gets_a_warning(cluster, old, entries, new, warning) -> None:
    cluster.deploy(ROOT, "shop", site_of("shop_web", "a.test:80", **old))
    change = build(cluster, "shop", site_of("shop_web", entries, **new))
    found = [one[: len(warning)] for one in domains.warn_of_changes(cluster.store, change)]
    assert found == ([warning] if warning else [])


def test_removed_service_warns_and_moved_domain_does_not(cluster) -> None:
    removal = objects.remove(cluster.store, api.Service, cluster.id_of("bank_web"), "")
    move = build(cluster, "bank", spec_of("bank_web"), site_of("bank_new", "bank.test:80"))
    found = [list(domains.warn_of_changes(cluster.store, one)) for one in (removal, move)]
    assert found == [["The cluster no longer serves bank.test."], []]


@pytest.mark.parametrize("is_on_container", [False, True])
@pytest.mark.parametrize(
    "labels",
    [
        # The guide of 0.4.0 had the first two.
        AUTH | {f"{ROUTERS}.shop_web-8000.middlewares": "auth"},
        ADMIN,
        {f"{ROUTERS}.shop_web-8000.rule": "Host(`a.test`) && Path(`/a`)"},
        {"traefik.http.services.shop_web-8000.loadbalancer.server.scheme": "https"},
        WHOLE | {f"{ROUTERS}.Shop_web-8000.Middlewares": "auth"},
        WHOLE | {f"{ROUTERS}.admin.service": "shop_web-8000"},
        WHOLE | {f"{ROUTERS}.admin.rule": "PathPrefix(`/admin`)"},
        WHOLE | {f"{ROUTERS}.admin.rule": "Host(`*.test`)"},
        WHOLE | {f"{ROUTERS}.admin.rule": "Host(`a.test`, `b.test`)"},
        WHOLE | {"traefik.docker.network": "a", "traefik.swarm.lbswarm": "true"},
        WHOLE | {f"{ROUTERS}.admin.entrypoints": "websecure"},
        WHOLE | {"traefik.enable": "false"},
        {"traefik.frontend.auth.basic.users": "a:b"},
        {"traefik.web.frontend.whiteList.sourceRange": "::1"},
        {"caddy.0_basicauth": "/*"},
    ],
)
def test_protection_that_cannot_work_is_refused(cluster, labels, is_on_container: bool) -> None:
    spec = public_site({} if is_on_container else labels)
    spec.task.container.labels.update(labels if is_on_container else {})
    with pytest.raises(InvalidRequest, match="would have no effect"):
        build(cluster, "shop", spec)


def test_protecting_router_needs_the_public_network(cluster) -> None:
    with pytest.raises(InvalidRequest, match="would have no effect"):
        build(cluster, "shop", site_of("shop_web", "a.test:80", WHOLE))


@pytest.mark.parametrize(
    ("entries", "labels"),
    [
        ("b.test:81", WHOLE),
        ("b.test:81", WHOLE | {f"{ROUTERS}.admin.middlewares": "sso@swarm, auth"}),
        ("", WHOLE | {f"{ROUTERS}.admin.middlewares": "elsewhere"}),
    ],
)
def test_whole_router_is_stored_unchanged(cluster, entries: str, labels) -> None:
    cluster.deploy(ROOT, "shop", public_site(labels, entries))
    stored = cluster.store.current_spec(cluster.id_of("shop_web"))
    assert {k: v for k, v in stored.annotations.labels.items() if "traefik" in k} == labels
    assert not find_warnings(cluster.store, stored)


def test_removed_protecting_label_gets_a_warning(cluster) -> None:
    cluster.deploy(ROOT, "shop", public_site(WHOLE, ""))
    change = build(cluster, "shop", site_of("shop_web", "a.test:80"))
    [warning] = domains.warn_of_changes(cluster.store, change)
    assert f"no longer has the label {ROUTERS}.admin.middlewares" in warning


def test_proxy_learns_which_domains_have_labels(cluster) -> None:
    labels = WHOLE | {f"{ROUTERS}.admin.rule": "Host(`x.a.test`)"}
    site = site_of("shop_web", "*.a.test:80 a.test:80 x.a.test:80")
    other = public_site(labels, "")
    other.annotations.name = "shop_api"
    cluster.deploy_as_older_version("shop", site, other)
    served = list_served(cluster.store, [cluster.store.service_by_name("shop_web")], 0)
    assert [one.has_labels for one in served] == [True, False, True]


@pytest.mark.parametrize(
    ("rule", "options", "closed"),
    [
        ("Host(`x.a.test`) && Path(`/A`)", {}, [True, False, True]),
        ("Host(`x.a.test`)", {"middlewares": "https-redirect"}, [True, False, False]),
        ("Host(`x.a.test`)", {"priority": "1"}, [False, False, False]),
        ("Host(`x.a.test`)", {"entrypoints": "http"}, [False, False, False]),
        ("Host(`x.a.test`)", {"entrypoints": "https,web"}, [False, False, False]),
        ("PathPrefix(`/admin/pages`)", {}, [True, True, True]),
    ],
)
def test_proxy_learns_which_rules_need_a_stand_in(cluster, rule, options, closed) -> None:
    keys = {f"{ROUTERS}.admin.{key}": value for key, value in (options | {"rule": rule}).items()}
    other = public_site(WHOLE | keys, "")
    other.annotations.name = "shop_api"
    site = site_of("shop_web", "*.a.test:80 a.test:80 x.a.test:80")
    cluster.deploy_as_older_version("shop", site, other)
    served = list_served(cluster.store, [cluster.store.service_by_name("shop_web")], 0)
    assert [one.labelled_rules for one in served] == [[rule] * one for one in closed]


def test_path_needs_an_addon_that_knows_paths(cluster) -> None:
    renderer, site = spec_of("traefik_certificates"), site_of("shop_web", "a.test/api:80")
    cluster.deploy(ROOT, "traefik", renderer)
    with pytest.raises(InvalidRequest, match="addon enable https"):
        cluster.deploy(ROOT, "shop", site)
    renderer.task.networks.add(network_id=cluster.proxy_network.id)
    cluster.deploy(ROOT, "traefik", renderer)
    cluster.deploy(ROOT, "shop", site)


def test_labels_that_the_addon_ignores_get_a_warning(cluster) -> None:
    tutorial = spec_of("shop_web")
    tutorial.task.container.labels[f"{ROUTERS}.a.entrypoints"] = "websecure"
    assert not find_warnings(StacksWithUsers().store, tutorial)
    [warning] = find_warnings(cluster.store, tutorial)
    for words in ("x-domains", "deploy.labels", "traefik-public", "server.port", "websecure"):
        assert words in warning


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("domains {name: 'A.test' port: 80}", "is no domain"),
        ("domains {name: 'a.test`) || Host(`bank.test' port: 80}", "is no domain"),
        ("domains {name: 'a.test' port: 65536}", "port from 1 to 65535"),
        ("domains {name: 'a.test' port: 1} domains {name: 'a.test' port: 2}", "twice"),
        ("domains {name: 'a.test' port: 1 passwords {key: 'a' value: 'plain'}}", "no hash"),
        ("domains {name: 'a.test' port: 1 passwords {key: '\U00020bb7' value: ''}}", "user name"),
        ("domains {name: 'a.test' port: 1 allow: 'fe80::1%eth0'}", "is no address"),
        ("domains {name: 'a.test' port: 1} task {networks {network_id: 'swarm-proxy'}}", "a proxy"),
    ],
)
def test_manager_checks_the_domains_itself(cluster, text: str, words: str) -> None:
    with pytest.raises(InvalidRequest, match=words):
        build(cluster, "shop", spec_of("shop_web", text))


def test_domain_needs_the_addon() -> None:
    with pytest.raises(InvalidRequest, match="addon enable https"):
        build(StacksWithUsers(), "shop", site_of("shop_web", "a.test:80"))


def test_proxy_network_stays_while_a_domain_needs_it(cluster) -> None:
    def remove() -> None:
        cluster.write(ROOT, lambda: networks.remove(cluster.store, cluster.proxy_network.id, ""))

    with pytest.raises(FailedPrecondition, match="bank_web"):
        remove()
    cluster.deploy(ROOT, "bank", spec_of("bank_web"))
    remove()


@pytest.mark.parametrize("mode", [api.ENDPOINT_MODE_VIP, api.ENDPOINT_MODE_DNSRR])
def test_proxy_gets_an_address_that_survives_updates(cluster, mode) -> None:
    spec, found = site_of("shop_web", "a.test:80 b.test=a.test", **LOGIN), set()
    spec.endpoint.mode = mode
    for image in ("v1", "v2"):
        spec.task.container.image = image
        cluster.deploy(ROOT, "shop", spec)
        served = list_served(cluster.store, [cluster.store.service_by_name("shop_web")], 0)
        assert [one.domain for one in served] == list(spec.domains)
        found |= {one.address for one in served}
    [address] = found
    assert ip_address(address) in ip_network(cluster.proxy_network.subnet)
    joined = [one.network_id for one in cluster.task_of("shop_web").addresses]
    assert joined == [cluster.store.get_by_name(api.Network, "shop_net").id]


@pytest.mark.parametrize(
    ("wider", "is_warned"),
    [
        ({"rule": "Host(`a.test`) || Host(`www.a.test`)"}, True),
        ({"rule": "Host(`a.test`)", "priority": "100"}, True),
        ({"rule": "Host(`a.test`)"}, False),
        ({"rule": "HostRegexp(`^.+[.]test$`)", "priority": "100"}, True),
        ({"rule": "PathPrefix(`/`)", "priority": "100"}, True),
        ({"rule": "Host(`b.test`) || Host(`www.b.test`)"}, False),
        ({"rule": "Host(`a.test`) || Host(`www.a.test`)", "entrypoints": "http"}, False),
    ],
)
def test_deployment_warns_if_a_wider_router_wins(cluster, wider, is_warned: bool) -> None:
    labels = {f"traefik.http.routers.all.{option}": value for option, value in wider.items()}
    spec = site_of("shop_web", "", {"traefik.enable": "true"} | labels)
    spec.task.container.labels.update(ONE_PATH)
    found = " ".join(domains.warn_of_labels(cluster.store, spec))
    assert ("prefers the router all to admin" in found) == is_warned
