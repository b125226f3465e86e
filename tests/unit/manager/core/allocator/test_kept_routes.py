"""A rollback keeps today's domains and protections, and only their ports go back."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.model.messages import copy_with
from swarm.model.networks.domain_requests import list_awaited_ports, list_sites
from swarm.model.networks.routers import list_routers
from tests.support.cores.protected_sites import LOGIN, ProtectedSites, routed, with_port
from tests.support.cores.stacks_with_users import site_of
from tests.support.users import ROOT

pytestmark = pytest.mark.story


@pytest.fixture
def cluster() -> ProtectedSites:
    return ProtectedSites()


@pytest.fixture(params=["stack", "service", "automatic"])
def undo(request, cluster):
    """Return a function that deploys two versions of shop_web, undoes one, and returns the note."""

    def deploy_and_undo(old: api.ServiceSpec, new: api.ServiceSpec) -> str:
        first = cluster.release(old)
        new.task.container.image = "newer"
        new.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
        if request.param == "automatic":
            new.update.monitor_ns = 10**12
        cluster.release(new)
        if request.param == "automatic":
            cluster.report(cluster.task_of("shop_web"), api.TASK_STATE_FAILED)
            cluster.run()
            note = cluster.store.service_by_name("shop_web").update.message
        else:
            is_stack = request.param == "stack"
            note = cluster.roll_back_stack(first) if is_stack else cluster.roll_back_web()
        assert cluster.spec_of().task.container.image == "nginx"
        return note

    return deploy_and_undo


def web(entries: str, **protections) -> api.ServiceSpec:
    return site_of("shop_web", entries, **protections)


def test_new_password_stays_and_the_port_goes_back(cluster, undo) -> None:
    old = web("a.test:80 old.test:80", protocol=api.DOMAIN_PROTOCOL_HTTPS)
    note = undo(old, web("a.test:81 a.test/new:81 www.test=a.test", **LOGIN))
    assert cluster.list_domains() == "a.test:80 a.test/new:80 www.test=a.test"
    assert cluster.spec_of().domains[0].protocol == api.DOMAIN_PROTOCOL_HTTPS
    assert cluster.asks_for_password()
    assert "keeps today's settings for a.test, " in note
    assert "doesn't bring back old.test" in note


def test_removed_password_stays_removed_and_is_named(cluster, undo) -> None:
    assert "had a password for a.test" in undo(web("a.test:80", **LOGIN), web("a.test:80"))
    assert not cluster.asks_for_password()


def test_old_version_on_the_host_network_does_not_return(cluster) -> None:
    (old := web("")).task.networks[0].network_id = "host"
    cluster.release(old)
    cluster.release(web("a.test:80", **LOGIN))
    with pytest.raises(InvalidRequest, match="can't reach a service on the network host"):
        cluster.roll_back_web()


def test_unchanged_domains_need_no_note(undo) -> None:
    assert "domains" not in undo(web("a.test:80", **LOGIN), web("a.test:81", **LOGIN))


def test_old_code_is_not_asked_for_a_newer_port(cluster, undo) -> None:
    undo(web("a.test:80"), web("a.test:80 b.test:81"))
    spec = cluster.spec_of()
    assert cluster.list_domains() == "a.test:80 b.test:81"
    assert (list_awaited_ports(spec), list_sites(spec)) == ((80,), ["https://a.test/"])


@pytest.mark.parametrize(("entries", "kept"), [("a.test:80", [22]), ("", [])])
def test_old_port_to_a_protected_site_stays_closed(cluster, undo, entries: str, kept) -> None:
    old = with_port(with_port(web(entries), open=True), 22, published_port=2222)
    old.endpoint.ports.add(target_port=80, published_port=8081, host_ip="127.0.0.1")
    assert "the published port 8080" in undo(old, web("a.test:81", **LOGIN))
    assert [port.target_port for port in cluster.spec_of().endpoint.ports] == [*kept, 80]


def test_port_that_is_declared_open_goes_back_too(cluster, undo) -> None:
    undo(with_port(web("a.test:80")), with_port(web("a.test:81", **LOGIN), 81, open=True))
    assert [(port.target_port, port.open) for port in cluster.spec_of().endpoint.ports] == [
        (80, True)
    ]


def test_old_routers_do_not_return_to_a_domain(cluster, undo) -> None:
    undo(routed("shop_web", "", "Host(`a.test`)"), web("a.test:80", **LOGIN))
    assert (list_routers(cluster.spec_of()), cluster.asks_for_password()) == ([], True)


def test_router_keeps_its_password_and_gets_its_old_port(cluster, undo) -> None:
    new = routed("shop_web", "", "Host(`a.test`)", port=81, middlewares="auth")
    assert "labels of shop_web" in undo(routed("shop_web", "", "Host(`a.test`)"), new)
    assert [(one.port, one.is_closed) for one in list_routers(cluster.spec_of())] == [(80, True)]


def test_kept_router_keeps_its_network(cluster, undo) -> None:
    undo(web(""), routed("shop_web", "", "Host(`a.test`)", middlewares="auth"))
    assert cluster.spec_of().task.networks[-1].network_name == "traefik-public"


def test_labels_without_a_protection_go_back(cluster, undo) -> None:
    undo(*(routed("shop_web", "", f"Host(`{name}.test`)") for name in ("a", "typo")))
    assert [one.hosts for one in list_routers(cluster.spec_of())] == [("a.test",)]


@pytest.mark.parametrize(("target", "is_kept"), [("own", True), ("ping@internal", False)])
def test_unknown_middleware_stays_except_on_a_health_check(cluster, undo, target, is_kept) -> None:
    rule = "Host(`a.test`)"
    undo(web(""), routed("shop_web", "", rule, middlewares="other@http", service=target))
    assert bool(list_routers(cluster.spec_of())) == is_kept


def test_checks_stay_off_until_the_port_is_known(cluster) -> None:
    first = cluster.release(web("a.test:80"))
    second = cluster.release(web("a.test:80 b.test:81"))
    cluster.roll_back_stack(first)
    cluster.release(web("a.test:80 c.test:81"))
    for number, ports in ((second + 1, (80,)), (second, (80, 81))):
        assert "bring back b.test" in cluster.roll_back_stack(number)
        assert list_awaited_ports(cluster.spec_of()) == ports


def test_domain_returns_to_its_old_service_with_its_password(cluster) -> None:
    first = cluster.release(web("a.test:80"))
    cluster.release(site_of("shop_new", "a.test:81 www.test=a.test b.test:82", **LOGIN))
    cluster.roll_back_stack(first)
    assert cluster.list_domains() == "a.test:80 www.test=a.test"
    assert cluster.asks_for_password()


def test_service_takes_no_domain_back_by_itself(cluster) -> None:
    cluster.release(web("a.test:80"))
    cluster.release(web(""), site_of("shop_new", "a.test:81", **LOGIN))
    cluster.roll_back_web()
    assert (cluster.list_domains(), cluster.list_domains("shop_new")) == ("", "a.test:81")


def test_removed_service_leaves_its_password_to_the_other_paths(cluster) -> None:
    first = cluster.release(web("a.test:80"))
    cluster.release(web("a.test:80"), site_of("shop_api", "a.test/api:80", **LOGIN))
    cluster.roll_back_stack(first)
    assert cluster.asks_for_password()


def test_port_stays_closed_if_its_protecting_service_goes(cluster) -> None:
    first = cluster.release(with_port(web("")))
    cluster.release(web(""), site_of("shop_front", "a.test:80", **LOGIN))
    for _ in range(2):
        assert "doesn't bring back the published port 8080" in cluster.roll_back_stack(first)
        assert not cluster.spec_of().endpoint.ports


def test_rollback_that_would_join_two_sites_is_refused(cluster) -> None:
    cluster.release(web("a.test:80 b.test:80"))
    cluster.release(web("a.test:81 b.test:80", **LOGIN))
    with pytest.raises(InvalidRequest, match=r"doesn't fit today's domains.*b\.test leads to port"):
        cluster.roll_back_web()


@pytest.mark.parametrize(
    ("old", "new", "restored"),
    [
        ("a.test:80", "a.test=b.test b.test:81", "a.test=b.test b.test:80"),
        ("a.test:80", "b.test:81 c.test:81", "b.test:80 c.test:80"),
        ("a.test:80", "b.test:81 c.test:82", "b.test:81 c.test:82"),
        ("a.test:80 b.test:82", "c.test:81", "c.test:81"),
        ("a.test:80", "a.test:80 a.test/api:81", "a.test:80 a.test/api:80"),
        ("a.test:80 a.test/a:82", "a.test/a/b:81 a.test/ab:83", "a.test/a/b:82 a.test/ab:80"),
    ],
)
def test_newer_entry_gets_the_port_that_served_its_site(cluster, undo, old, new, restored) -> None:
    undo(web(old), web(new))
    assert cluster.list_domains() == restored


def test_open_entry_does_not_get_a_port_that_was_protected(cluster, undo) -> None:
    undo(web("a.test:80", **LOGIN), web("b.test:81"))
    assert cluster.list_domains() == "b.test:81"


def test_stripped_path_does_not_get_the_port_of_the_whole_site(cluster, undo) -> None:
    undo(web("a.test:80"), web("a.test/api:81 a.test:80", strip_path=True))
    assert cluster.list_domains() == "a.test/api:81 a.test:80"


def test_port_with_a_reused_number_stays_closed(cluster, undo) -> None:
    undo(with_port(web("")), with_port(web("a.test:81", **LOGIN), 9100))
    assert not cluster.spec_of().endpoint.ports


@pytest.mark.parametrize("has_router", [False, True])
def test_old_port_to_a_protected_router_stays_closed(cluster, undo, has_router: bool) -> None:
    old = with_port(routed("shop_web", "", "Host(`a.test`)") if has_router else web(""))
    new = routed("shop_web", "", "Host(`a.test`)", port=81, middlewares="auth")
    assert "the published port 8080" in undo(old, new)
    assert not cluster.spec_of().endpoint.ports


def test_present_port_to_a_protected_router_goes_back(cluster, undo) -> None:
    def site(port: int) -> api.ServiceSpec:
        spec = routed("shop_web", "", "Host(`a.test`)", port=port, middlewares="auth")
        return with_port(spec, port, open=True)

    undo(site(80), site(81))
    assert [port.target_port for port in cluster.spec_of().endpoint.ports] == [80]


@pytest.mark.parametrize(
    ("rule", "options"),
    [
        ("Host(`a.test`) && ClientIP(`10.0.0.0/8`)", {}),
        ("HostSNI(`a.test`)", {"kind": "tcp", "middlewares": "office@file"}),
    ],
)
def test_router_keeps_its_allowed_addresses(cluster, undo, rule: str, options) -> None:
    new = routed("shop_web", "", rule, **options)
    undo(routed("shop_web", "", "Host(`a.test`)"), new)
    assert list_routers(cluster.spec_of()) == list_routers(new)


@pytest.mark.parametrize(
    ("old_options", "path", "does_return"),
    [
        ({}, "/", False),
        ({}, "/admin", True),
        ({"middlewares": "auth"}, "/", True),
        ({"entrypoints": "http"}, "/", True),
    ],
)
def test_renamed_service_gets_no_open_router_back(cluster, old_options, path, does_return) -> None:
    first = cluster.release(routed("shop_web", "", "Host(`a.test`)", **old_options))
    rule = f"Host(`a.test`) && PathPrefix(`{path}`)"
    cluster.release(routed("shop_new", "", rule, middlewares="auth"))
    cluster.roll_back_stack(first)
    assert bool(list_routers(cluster.spec_of())) == does_return


def test_domain_that_has_moved_is_not_taken_for_renamed(cluster) -> None:
    first = cluster.release(web("a.test:80"))
    cluster.release(web("b.test:81"), site_of("shop_new", "a.test:80", **LOGIN))
    cluster.roll_back_stack(first)
    assert sorted(cluster.list_domains().split()) == ["a.test:80", "b.test:81"]


@pytest.mark.parametrize(("image", "ports"), [("nginx", (80,)), ("fixed", (80, 81))])
def test_another_image_is_checked_again(cluster, image: str, ports) -> None:
    cluster.release(web("a.test:80"))
    cluster.release(web("a.test:80 b.test:81"))
    cluster.roll_back_web()
    spec, key = copy_with(cluster.spec_of()), cluster.id_of("shop_web")
    spec.task.container.image, spec.replicated.replicas = image, 2
    cluster.write(ROOT, lambda: service.update(cluster.store, key, 0, spec, ""))
    assert list_awaited_ports(cluster.spec_of()) == ports
