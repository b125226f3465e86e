"""No change opens a way around a domain's protection (docs/design/domains.md)."""

import pytest

from swarm import api
from swarm.manager.core.allocator.protections import list_bypasses
from swarm.manager.core.controlapi.networks.served_domains import list_served
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.errors import InvalidRequest
from swarm.model.messages import copy_with
from tests.support.cores.protected_sites import LOGIN, ProtectedSites, routed, with_login, with_port
from tests.support.cores.stacks_with_users import site_of
from tests.support.cores.verdicts import check_stack
from tests.support.users import ROOT

ADMIN = "Host(`a.test`) && PathPrefix(`/admin`)"


@pytest.fixture
def cluster() -> ProtectedSites:
    return ProtectedSites()


def closed(entries: str = "a.test:80") -> api.ServiceSpec:
    return site_of("shop_web", entries, **LOGIN)


def hold(cluster: ProtectedSites, spec: api.ServiceSpec) -> None:
    """Deploy a version that waits forever, so the old tasks keep serving."""
    (waiting := copy_with(spec)).depends_on.add(service_name="shop_never")
    (never := site_of("shop_never", "")).task.placement.constraints.append("node.id==none")
    cluster.release(never, waiting)


def describe_exposure(cluster: ProtectedSites) -> str:
    return check_stack(cluster, "shop").verdict[3].text


@pytest.mark.parametrize(
    "fields",
    [{}, {"published_port": 0}, {"publish_mode": api.PUBLISH_MODE_HOST}, {"host_ip": "10.0.0.1"}],
)
def test_port_to_a_protected_site_must_be_declared_open(cluster, fields) -> None:
    with pytest.raises(InvalidRequest, match=r"published port .* skips the protection.*x-open"):
        cluster.release(with_port(closed(), **fields))
    cluster.release(with_port(closed(), open=True, **fields))


@pytest.mark.parametrize(
    "fields",
    [{"target": 81}, {"host_ip": "127.0.0.1"}, {"host_ip": "::1"}, {"protocol": api.PROTOCOL_UDP}],
)
def test_port_that_leads_elsewhere_is_accepted(cluster, fields) -> None:
    cluster.release(with_port(closed(), **fields))
    assert "a.test (protected)" in describe_exposure(cluster)


@pytest.mark.parametrize(
    ("first", "second", "is_refused"),
    [
        (LOGIN, {}, True),
        (LOGIN, {"middlewares": ["gzip"]}, True),
        ({"middlewares": ["sso"]}, {"middlewares": ["gzip"]}, True),
        ({"middlewares": ["sso"]}, {"middlewares": ["sso@swarm"]}, False),
        (LOGIN, {"allow": ["::1/128"]}, False),
        (LOGIN, {"open": True}, False),
        (LOGIN, {"port": 81}, False),
    ],
)
def test_second_domain_needs_a_protection_too(cluster, first, second, is_refused: bool) -> None:
    spec = site_of("shop_web", "a.test:80 b.test:80 c.test=a.test", **first)
    spec.domains[1].MergeFrom(api.Domain(**second))
    if is_refused:
        with pytest.raises(InvalidRequest, match="leads to port 80 of shop_web"):
            cluster.release(spec)
    else:
        cluster.release(spec)


@pytest.mark.parametrize("options", [{}, {"middlewares": "headers@file"}])
def test_router_to_a_protected_port_must_be_declared_open(cluster, options) -> None:
    spec = with_login(routed("shop_web", "a.test:80", "Host(`b.test`)", **options))
    with pytest.raises(InvalidRequest, match=r"swarm\.site\.open-routers=own"):
        cluster.release(spec)
    cluster.release(with_login(routed("shop_web", "a.test:80", "Host(`b.test`)", port=81)))
    cluster.release(
        with_login(routed("shop_web", "a.test:80", "Host(`b.test`)", middlewares="auth"))
    )
    spec.annotations.labels["swarm.site.open-routers"] = "other,own"
    cluster.release(spec)


def test_domain_to_the_port_of_a_protected_router_is_refused(cluster) -> None:
    with pytest.raises(InvalidRequest, match=r"b\.test .* protection of the router own"):
        cluster.release(routed("shop_web", "b.test:80", ADMIN, middlewares="auth"))


def test_middleware_with_a_password_protects_a_second_domain(cluster) -> None:
    spec = with_login(
        routed("shop_web", "a.test:80 b.test:80", "Host(`c.test`)", middlewares="auth")
    )
    spec.domains[1].middlewares.append("auth")
    cluster.release(spec)
    assert list_bypasses(cluster.store, ["a.test", "b.test"]) == []


def test_port_past_a_protected_router_must_be_declared_open(cluster) -> None:
    cluster.release(with_port(routed("shop_web", "", "Host(`a.test`)", middlewares="gzip@file")))
    spec = routed("shop_web", "", "Host(`a.test`)", middlewares="auth")
    cluster.release(spec)
    with pytest.raises(InvalidRequest, match=r"port 8080 .* protection of the router own"):
        cluster.release(with_port(copy_with(spec)))
    cluster.release(with_port(spec, open=True))


def test_new_password_is_refused_while_another_stack_has_a_port(cluster) -> None:
    cluster.release(site_of("shop_web", "a.test:80"))
    cluster.deploy(ROOT, "api", with_port(site_of("api_web", "a.test/api:80")))
    with pytest.raises(InvalidRequest, match="port 80 of api_web"):
        cluster.release(closed())


@pytest.mark.parametrize("is_router_first", [False, True])
@pytest.mark.parametrize(
    ("rule", "options", "remedy"),
    [
        (ADMIN, {"port": 3000}, "with `x-domains: [a.test/admin:3000]`"),
        (ADMIN, {"middlewares": "login@swarm"}, "If its middleware were missing"),
        ("Host(`a.test`)", {"priority": "1"}, "with `x-domains: [a.test:80]`"),
        ("HostSNI(`a.test`)", {"kind": "tcp"}, "another host"),
        ("HostSNI(`*`) && !HostSNI(`bank.test`)", {"kind": "tcp", "priority": "1"}, "entrypoints"),
        ("PathPrefix(`/a`) && !Host(`bank.test`)", {}, "own.priority=2"),
        (r"HostRegexp(`^a\.test$`)", {"priority": "3"}, "own.priority=2"),
    ],
)
def test_host_has_a_domain_or_routers(cluster, rule, options, remedy, is_router_first) -> None:
    specs = [site_of("shop_web", "a.test:80"), routed("api_web", "", rule, **options)]
    first, second = specs[::-1] if is_router_first else specs
    cluster.deploy(ROOT, first.annotations.name.partition("_")[0], first)
    with pytest.raises(InvalidRequest, match=r"a\.test is in x-domains") as raised:
        cluster.deploy(ROOT, second.annotations.name.partition("_")[0], second)
    assert remedy in str(raised.value)


@pytest.mark.parametrize(
    ("rule", "options"),
    [
        ("Host(`b.test`)", {}),
        ("Host(`*.test`)", {"priority": "2"}),
        ("PathPrefix(`/`)", {"entrypoints": "http"}),
        (r"HostRegexp(`^.+\.org$`)", {}),
        ("HostSNI(`*`)", {"kind": "tcp", "entrypoints": "mqtt"}),
    ],
)
def test_router_that_leaves_the_domains_alone_is_accepted(cluster, rule, options) -> None:
    cluster.release(closed(), routed("shop_api", "", rule, **options))
    assert "a.test (protected)" in describe_exposure(cluster)


def test_new_router_for_all_hosts_meets_each_domain(cluster) -> None:
    cluster.deploy(ROOT, "mail", site_of("mail_web", "*.mail.test:80"))
    with pytest.raises(InvalidRequest, match=r"\*\.mail\.test is in .*priority=1"):
        cluster.release(routed("shop_api", "", "PathPrefix(`/`)", priority="2"))


def test_router_on_the_container_counts_too(cluster) -> None:
    spec, key = routed("shop_api", "", ADMIN), "traefik.http.routers.own.rule"
    spec.task.container.labels[key] = spec.annotations.labels.pop(key)
    cluster.release(spec)
    assert describe_exposure(cluster) == "a.test."
    with pytest.raises(InvalidRequest, match="is in x-domains"):
        cluster.release(spec, site_of("shop_web", "a.test:80"))


@pytest.mark.parametrize(
    "specs",
    [
        [with_port(closed())],
        [closed("a.test:80 b.test:80")],
        [closed(), routed("shop_api", "", ADMIN)],
    ],
)
def test_old_way_past_keeps_running_but_is_not_protected(cluster, specs) -> None:
    cluster.deploy_as_older_version("shop", *specs)
    first, (web, *others) = cluster.store.releases_of("shop")[-1].number, map(copy_with, specs)
    web.task.container.image, web.replicated.replicas, web.domains[0].port = "newer", 2, 81
    for one in web.domains:
        one.port = 81
    for port in web.endpoint.ports:
        port.target_port = 81
    cluster.release(web, *others)
    cluster.roll_back_stack(first)
    assert (cluster.spec_of().domains, cluster.spec_of().endpoint.ports) == (
        specs[0].domains,
        specs[0].endpoint.ports,
    )
    assert "(protected)" not in describe_exposure(cluster)


def test_old_shared_host_gets_no_password_that_a_router_skips(cluster) -> None:
    router = routed("shop_api", "", ADMIN)
    cluster.deploy_as_older_version("shop", site_of("shop_web", "a.test:80"), router)
    with pytest.raises(InvalidRequest, match="is in x-domains"):
        cluster.release(closed(), router)


@pytest.mark.parametrize("mode", [api.PUBLISH_MODE_INGRESS, api.PUBLISH_MODE_HOST])
def test_failed_update_keeps_no_port_past_its_new_password(cluster, mode) -> None:
    cluster.release(with_port(site_of("shop_web", "a.test:80"), publish_mode=mode))
    hold(cluster, closed())
    assert not cluster.store.service_by_name("shop_web").ports
    # The old task holds a host port until it stops.
    assert ("(protected)" in describe_exposure(cluster)) == (mode == api.PUBLISH_MODE_INGRESS)


@pytest.mark.parametrize(("old", "serving"), [(80, 9100), (22, 22)])
def test_waiting_update_keeps_no_old_target_past_its_password(cluster, old, serving) -> None:
    cluster.release(with_port(site_of("shop_web", "a.test:80"), old))
    hold(cluster, with_port(closed(), 9100))
    assert [p.target_port for p in cluster.store.service_by_name("shop_web").ports] == [serving]


def test_old_task_with_a_reused_host_port_is_not_protected(cluster) -> None:
    host = {"publish_mode": api.PUBLISH_MODE_HOST}
    cluster.release(with_port(site_of("shop_web", "a.test:80"), **host))
    hold(cluster, with_port(closed(), 9100, **host))
    assert "(protected)" not in describe_exposure(cluster)


@pytest.mark.parametrize("is_open", [False, True])
def test_new_domain_shows_no_protected_page_of_old_tasks(cluster, is_open: bool) -> None:
    def asks_for_password() -> bool:
        served = list_served(cluster.store, [cluster.store.service_by_name("shop_web")], 0)
        return bool(served[1].domain.passwords)

    cluster.release(closed())
    (spec := closed("a.test:9000 b.test:80")).task.container.image = "newer"
    spec.domains[1].open = is_open
    hold(cluster, spec)
    assert asks_for_password() != is_open
    cluster.release(spec)
    assert not asks_for_password()


def test_remedy_keeps_the_address_and_the_mode_of_a_port(cluster) -> None:
    spec = with_port(closed(), host_ip="fd00::1", publish_mode=api.PUBLISH_MODE_HOST)
    with pytest.raises(InvalidRequest, match='8080, host_ip: "fd00::1", mode: host, x-open: true'):
        cluster.release(spec)


def test_removal_opens_no_remaining_path(cluster) -> None:
    cluster.release(closed(), api_spec := site_of("shop_api", "a.test/api:80"))
    cluster.deploy(ROOT, "blog", site_of("blog_web", "a.test/blog:80"))
    for remove in (
        lambda: cluster.remove("shop_web"),
        lambda: cluster.release(api_spec),
        lambda: cluster.write(ROOT, lambda: stack.remove(cluster.store, "shop", "")[0]),
    ):
        with pytest.raises(InvalidRequest, match=r"a\.test/blog would lose a password"):
            remove()
    cluster.release(with_login(api_spec))
    assert cluster.asks_for_password()
    cluster.release(site_of("shop_api", "a.test/api:80"))
    assert not cluster.asks_for_password()


def test_path_keeps_the_password_of_its_wildcard(cluster) -> None:
    cluster.release(closed("*.a.test:80"))
    cluster.deploy(ROOT, "api", site_of("api_web", "x.a.test/api:80 y.a.test:81"))
    assert [cluster.asks_for_password(f"{one}.a.test") for one in "xy"] == [True, False]
    with pytest.raises(InvalidRequest, match="would lose a password"):
        cluster.remove("shop_web")
    with pytest.raises(InvalidRequest, match="would lose a password"):
        cluster.deploy(ROOT, "api", site_of("api_web", "x.a.test/api:80 x.a.test:81"))
    cluster.deploy(ROOT, "api", site_of("api_web", "x.a.test/api:80", open=True))
    assert not cluster.asks_for_password("x.a.test")


@pytest.mark.parametrize(
    ("entry", "fields", "words"),
    [
        ("a.test/api:81", {}, "because shop_web has it"),
        ("a.test/b:80", {"allow": ["::1/128"]}, "have different passwords"),
        ("a.test/b:80", {"open": True}, "can't be open"),
    ],
)
def test_store_refuses_entries_that_contradict(cluster, entry: str, fields, words: str) -> None:
    cluster.release(closed("a.test:80 a.test/api:80"))
    (spec := site_of("other", entry, **fields)).task.ClearField("networks")
    [result] = cluster.apply([service.create(cluster.store, spec, cluster.ids, "")]).results
    assert words in result.message
