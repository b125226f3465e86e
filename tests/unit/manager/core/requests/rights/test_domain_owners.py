"""No stack takes or breaks the routes of another (docs/design/networks.md)."""

from itertools import product

import pytest

from swarm import api
from swarm.manager.core.controlapi import networks, objects, service
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest, Refused
from swarm.manager.core.requests import requests
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.traefik.short_form import add_domains, parse_entry
from tests.support.cores.sites import read_addon_labels
from tests.support.cores.stacks_with_users import StacksWithUsers, named, spec_of
from tests.support.https import attacks
from tests.support.https.attacks import BANK, MIDDLEWARES, ROUTERS, SERVICES, SHOP, site_labels
from tests.support.sweeps import sample
from tests.support.users import ROOT

API = f"{BANK} && PathPrefix(`/api`)"


class Sites(StacksWithUsers):
    def add_deployer(self, stack: str, *domains: str) -> api.Caller:
        return self.add_user(f"{stack}-ci", stacks=[stack], domains=domains)

    def serve(self, caller: api.Caller, stack: str, labels: dict[str, str], text: str = "") -> None:
        self.deploy(caller, stack, web_spec(stack, labels, text))


def web_spec(stack: str, labels: dict[str, str], text: str = "") -> api.ServiceSpec:
    spec = spec_of(f"{stack}_web", text)
    spec.annotations.labels.update(labels)
    return spec


@pytest.fixture
def cluster() -> Sites:
    made = Sites()
    made.remove_service(made.id_of("shop_web"))
    made.serve(ROOT, "bank", site_labels("bank"))
    return made


@pytest.fixture
def with_addon(cluster: Sites) -> Sites:
    cluster.serve(ROOT, "traefik", read_addon_labels())
    for name in ("traefik-public", "traefik-certificates"):
        spec = api.NetworkSpec(annotations=named(name))
        cluster.request(networks.create(cluster.store, spec, cluster.ids, ""))
    return cluster


def short_spec(entries: str, labels: dict[str, str] | None = None) -> api.ServiceSpec:
    """Return shop_web with these entries of x-domains, and these labels on its container."""
    spec = spec_of("shop_web")
    spec.task.container.labels.update(labels or {})
    add_domains(spec, dict(map(parse_entry, entries.split())))
    del spec.task.networks[-1]  # These deployers may not join traefik-public.
    return spec


@pytest.mark.parametrize(
    ("sites", "domain"),
    sample([*product(["cluster", "with_addon"], ["shop.example.com", "*.example.com", "*"])]),
)
def test_hostile_labels_are_refused(request, sites: str, domain: str) -> None:
    cluster: Sites = request.getfixturevalue(sites)
    shop = cluster.add_deployer("shop", domain)
    cluster.serve(shop, "shop", attacks.build_allowed())
    for labels in attacks.REFUSED:
        in_container = spec_of("shop_web")
        in_container.task.container.labels.update(labels)
        routes = {key: value for key, value in labels.items() if key.startswith("traefik.http")}
        mixed = web_spec("shop", {"traefik.enable": "true"} | dict(labels.items() - routes.items()))
        mixed.task.container.labels.update(routes)
        for spec in (web_spec("shop", labels), in_container, mixed):
            with pytest.raises((Refused, FailedPrecondition), match="service shop_web"):
                cluster.deploy(shop, "shop", spec)


def test_narrowest_claim_to_a_domain_wins(cluster: Sites) -> None:
    anybody, blog = cluster.add_deployer("shop", "*"), cluster.add_deployer("blog", "*.blog.test")
    cluster.add_deployer("wiki", "wiki.blog.test")
    cluster.serve(ROOT, "mail", site_labels("mail", "HostRegexp(`^.+[.]mail[.]test$`)"))
    cluster.serve(ROOT, "lost", site_labels("lost", "HostRegexp(`.+`)", priority="1"))
    for caller, stack, domain in (
        (anybody, "shop", "a.blog.test"),
        (anybody, "shop", "a.mail.test"),
        (blog, "blog", "wiki.blog.test"),
        (blog, "blog", "blog.test"),
        (blog, "blog", "myblog.test"),
        (cluster.deployer, "shop", "free.test"),
    ):
        with pytest.raises(Refused, match=f"--domain-add {domain} {caller.who}"):
            cluster.serve(caller, stack, site_labels(stack, f"Host(`{domain}`)"))
    cluster.serve(blog, "blog", site_labels("blog", "Host(`a.b.blog.test`)"))
    cluster.serve(anybody, "shop", site_labels("shop", "Host(`free.test`)"))


@pytest.mark.parametrize("domain", ["", "a*.test", "*.*.test", "10.0.0.1", "a.test/b", "A.test"])
def test_user_gets_only_valid_domains(cluster: Sites, domain: str) -> None:
    with pytest.raises(InvalidRequest, match="can't have the domain"):
        cluster.add_deployer("shop", domain)


@pytest.mark.parametrize(
    ("labels", "words"),
    [
        (site_labels("shop", BANK), "bank_web already serves bank.example.com"),
        (site_labels("shop", BANK, priority="1"), "Choose another domain"),
        (site_labels("shop", f"{BANK} && Method(`POST`)"), "Choose another domain"),
        (site_labels("shop", API, priority="1"), "priority above 24"),
        (site_labels("shop", "HostRegexp(`.+`)", priority="0x20"), "priority below 24"),
        (site_labels("shop", "Host(`*.example.com`)", priority="24"), "priority below 24"),
        (site_labels("shop", r"HostRegexp(`^.+\.example\.com$`)"), "priority below 24"),
        (site_labels("shop", f"{SHOP} && Path(`/a`) || PathPrefix(`/b`)"), "take /b from bank_web"),
        (site_labels("bank", SHOP), "bank_web already has the Traefik router bank"),
        ({f"{SERVICES}.bank.loadbalancer.server.port": "80"}, "has the Traefik service bank"),
        ({"traefik.tcp.routers.shop.rule": "HostSNI(`bank.example.com`)"}, "already serves"),
        ({f"{ROUTERS}.shop.tls.domains0].main": "a"}, "Correct its brackets"),
    ],
)
def test_admin_cannot_break_another_stacks_route(cluster: Sites, labels, words: str) -> None:
    with pytest.raises(FailedPrecondition, match=words):
        cluster.serve(ROOT, "shop", labels)


@pytest.mark.parametrize(
    "labels",
    [
        site_labels("shop", API),
        site_labels("shop", "Path(`/robots.txt`)", priority="99"),
        site_labels("shop", f"{BANK} && Path(`/`)"),
        site_labels("shop", BANK, entrypoints="intranet"),
        site_labels("shop", "HostRegexp(`.+`)"),
        site_labels("shop", "HostRegexp(`^[a-z]+[.]shop[.]example[.]com$`)"),
        site_labels("shop", "PathPrefix(`/hook`) && Header(`X-Site`, `shop`)"),
        site_labels("shop") | {"traefik.tls.options.a.cipherSuites[0]": "b"},
        site_labels("shop") | {f"{MIDDLEWARES}.shop.basicAuth.usersFile": "/users"},
        site_labels("bank") | {"traefik.enable": "false"},
        {"traefik.tcp.routers.bank.rule": "HostSNI(`*`)"},
    ],
)
def test_routes_that_leave_each_other_room_are_accepted(cluster: Sites, labels) -> None:
    cluster.serve(ROOT, "shop", labels)
    cluster.serve(ROOT, "bank", site_labels("bank", tls="true"))


def test_path_for_all_hosts_leaves_other_paths_alone(cluster: Sites) -> None:
    cluster.serve(ROOT, "bank", site_labels("bank", API, priority="1"))
    cluster.serve(ROOT, "shop", site_labels("shop", "Path(`/robots.txt`)"))


def test_route_moves_within_a_stack_or_with_its_service(cluster: Sites) -> None:
    spec = web_spec("bank", site_labels("bank") | {STACK_LABEL: "blog"})
    key = cluster.id_of("bank_web")
    cluster.write(ROOT, lambda: service.update(cluster.store, key, 0, spec, ""))
    cluster.serve(ROOT, "blog", site_labels("bank", priority="99"))


def test_domain_is_free_when_its_service_is_removed(cluster: Sites) -> None:
    # The reconciler hasn't deleted the service's revision yet.
    cluster.apply([objects.remove(cluster.store, api.Service, cluster.id_of("bank_web"), "")])
    made = service.create(cluster.store, web_spec("shop", site_labels("bank")), cluster.ids, "")
    requests.check_transaction(cluster.store, cluster.user_of(ROOT), made)


def test_colleague_with_a_narrower_domain_is_no_conflict(cluster: Sites) -> None:
    cluster.add_user("ann", stacks=["shop"], domains=["shop.example.com"])
    cluster.serve(cluster.add_deployer("shop", "*"), "shop", site_labels("shop"))


def test_deployer_changes_no_wildcard_or_shared_name(cluster: Sites) -> None:
    deployer, wildcard = cluster.add_deployer("https", "*"), "Host(`*.shop.test`)"
    cluster.serve(ROOT, "https", site_labels("https", wildcard))
    for labels, words in (
        (site_labels("https", wildcard, priority="99"), "without wildcards"),
        (site_labels("https") | {f"{MIDDLEWARES}.https-redirect.compress": "true"}, "define the"),
        ({"traefik.enable": "true"}, "without a router"),
    ):
        with pytest.raises(Refused, match=words):
            cluster.serve(deployer, "https", labels)


def test_one_change_adds_a_limited_amount_of_labels(cluster: Sites) -> None:
    shop, rule = cluster.add_deployer("shop", "*"), "||".join(["Host(`a.test`)"] * 500)
    most = site_labels("shop-a", rule) | site_labels("shop-b", rule)
    long = {f"{MIDDLEWARES}.shop-{n}.addprefix.prefix": "/" * 4096 for n in range(16)}
    for labels in (most, long):
        with pytest.raises(Refused, match="so many proxy labels"):
            cluster.serve(shop, "shop", labels | site_labels("shop"))
    cluster.serve(shop, "shop", most)


def test_longer_rule_may_not_hide_another_stacks_path(cluster: Sites) -> None:
    cluster.serve(ROOT, "shop", site_labels("shop", API))
    cluster.serve(ROOT, "bank", site_labels("bank", f"{BANK} && !PathPrefix(`/api`)"))
    for more in ("|| Host(`www.bank.example.com`)", "&& !(PathPrefix(`/api`) && Path(`/x`))"):
        with pytest.raises(FailedPrecondition, match=r"serves bank\.example\.com/api"):
            cluster.serve(ROOT, "bank", site_labels("bank", f"{BANK} {more}"))


def test_equal_middlewares_are_shared_until_one_changes(cluster: Sites) -> None:
    key = f"{MIDDLEWARES}.shop-redirect.redirectscheme.scheme"
    for stack in ("bank", "blog"):
        cluster.serve(ROOT, stack, site_labels(stack) | {key: "https"})
    with pytest.raises(FailedPrecondition, match="middleware shop-redirect"):
        cluster.serve(ROOT, "blog", site_labels("blog") | {key: "http"})
    shop = cluster.add_deployer("shop", "*")
    with pytest.raises(FailedPrecondition, match="middleware shop-redirect"):
        cluster.serve(shop, "shop", site_labels("shop", middlewares="shop-redirect"))
    cluster.serve(shop, "shop", site_labels("shop") | {key: "https"})


@pytest.mark.parametrize("used", ["auth", "Auth@swarm"])
def test_middleware_stays_inside_its_stack(cluster: Sites, used: str) -> None:
    auth = {f"{MIDDLEWARES}.auth.basicauth.users": "a"}
    cluster.serve(ROOT, "bank", site_labels("bank", middlewares="auth") | auth)
    user = web_spec("shop", site_labels("shop", middlewares=used))
    with pytest.raises(FailedPrecondition, match="Define it in your stack too"):
        cluster.deploy(ROOT, "shop", user)
    definer = spec_of("shop_auth")
    definer.annotations.labels.update(site_labels("shop-auth") | auth)
    cluster.deploy(ROOT, "shop", user, definer)
    with pytest.raises(FailedPrecondition, match="Define it in your stack too"):
        cluster.serve(ROOT, "bank", site_labels("bank", middlewares="auth"))


def test_used_middleware_is_reserved_unless_it_is_shared(cluster: Sites) -> None:
    cluster.serve(ROOT, "shop", site_labels("shop", middlewares="auth,traefik-sso,a@file"))
    cluster.serve(ROOT, "bank", site_labels("bank") | {f"{MIDDLEWARES}.traefik-sso.compress": "1"})
    with pytest.raises(FailedPrecondition, match="shop_web already has the Traefik middleware"):
        cluster.serve(ROOT, "bank", site_labels("bank") | {f"{MIDDLEWARES}.auth.compress": "1"})


def test_deployer_uses_any_name_that_is_free(cluster: Sites) -> None:
    labels = site_labels("my_app", SHOP, middlewares="gzip") | {f"{MIDDLEWARES}.gzip.compress": "1"}
    cluster.serve(cluster.add_deployer("shop", "*"), "shop", labels)


def test_deployer_cannot_wait_for_another_stacks_name(cluster: Sites) -> None:
    ambush = site_labels("shop", service="shop-pay")
    cluster.serve(cluster.add_deployer("shop", "*"), "shop", ambush)
    with pytest.raises(FailedPrecondition, match="shop_web already has the Traefik service"):
        cluster.serve(ROOT, "shop-pay", site_labels("shop-pay"))


def test_deployer_cannot_use_a_name_that_only_looks_own(cluster: Sites) -> None:
    cluster.serve(ROOT, "bank", site_labels("shop", BANK))
    labels = site_labels("shop-2", service="shop")
    with pytest.raises(FailedPrecondition, match="bank_web already has the Traefik service shop"):
        cluster.serve(cluster.add_deployer("shop", "*"), "shop", labels)


def test_copies_of_accepted_labels_count_for_the_share(cluster: Sites) -> None:
    shop, many = cluster.add_deployer("shop", "*"), " || ".join([SHOP] * 500)
    specs = [web_spec("shop", site_labels("shop", many)) for _ in range(8)]
    for number, spec in enumerate(specs):
        spec.annotations.name += str(number)
    cluster.deploy(shop, "shop", specs[0])
    with pytest.raises(Refused, match="entries in the proxy"):
        cluster.deploy(shop, "shop", *specs)


def test_deployer_cannot_wait_at_a_path_of_a_future_site(cluster: Sites) -> None:
    ambush = site_labels("shop", "Host(`blog.example.com`) && Path(`/login`)")
    cluster.serve(cluster.add_deployer("shop", "*"), "shop", ambush)
    cluster.serve(ROOT, "blog", site_labels("blog", "Host(`old.test`)"))
    with pytest.raises(FailedPrecondition, match="shop_web already has the domain"):
        cluster.serve(ROOT, "blog", site_labels("blog"))
    cluster.add_user("trusted", stacks=["shop"], domains=["blog.example.com"])
    cluster.serve(ROOT, "blog", site_labels("blog"))


def test_deployer_without_domains_keeps_what_it_serves(cluster: Sites) -> None:
    old = site_labels("web", API, middlewares="sso") | {"caddy": "shop.test"}
    cluster.serve(ROOT, "shop", old)
    cluster.serve(cluster.deployer, "shop", old | {f"{ROUTERS}.web.tls": "true"})
    cluster.serve(ROOT, "bank", site_labels("bank", f"{BANK} && PathPrefix(`/app`)"))
    with pytest.raises(FailedPrecondition, match="already has the domain"):
        cluster.serve(cluster.deployer, "shop", site_labels("web", f"{BANK} && Path(`/login`)"))
    with pytest.raises(Refused, match="label caddy"):
        cluster.serve(cluster.deployer, "shop", old | {"caddy": "bank.example.com"})


def test_existing_conflict_blocks_no_update(cluster: Sites) -> None:
    unchecked = web_spec("shop", site_labels("bank"))
    cluster.request(service.create(cluster.store, unchecked, cluster.ids, ""))
    cluster.serve(ROOT, "bank", site_labels("bank"), "replicated {replicas: 2}")


def test_only_one_of_two_concurrent_claims_succeeds(cluster: Sites) -> None:
    def start(stack: str, rule: str):
        spec = web_spec(stack, site_labels(stack, rule), "task {networks {network_id: 'none'}}")

        def build() -> api.Transaction:
            return service.create(cluster.store, spec, cluster.ids, "")

        return requests.commit("", lambda: cluster.store, build, ROOT, cluster.now_ns)

    first, second, unrelated = start("a", SHOP), start("b", SHOP), start("c", "")
    results = cluster.apply([next(first), next(second), next(unrelated)]).results
    assert [one.code for one in results] == [api.RESULT_OK, api.RESULT_VERSION, api.RESULT_OK]
    with pytest.raises(FailedPrecondition, match="a_web already serves"):
        second.send(results[1])


def test_no_rollback_takes_back_a_domain(cluster: Sites) -> None:
    cluster.obey()
    text = "task {container {image: 'bad'}} update {failure_action: UPDATE_FAILURE_ACTION_ROLLBACK}"
    cluster.serve(ROOT, "bank", {}, text)
    cluster.serve(ROOT, "shop", site_labels("shop", BANK))
    key = cluster.id_of("bank_web")
    with pytest.raises(FailedPrecondition, match="shop_web already serves"):
        cluster.write(ROOT, lambda: service.rollback(cluster.store, key, 0, cluster.now_ns, ""))
    cluster.obey()
    cluster.report(cluster.task_of("bank_web"), api.TASK_STATE_FAILED)
    cluster.run()
    assert "shop_web already serves" in cluster.store.service(key).update.message


def test_labels_that_the_addon_ignores_get_a_warning(cluster: Sites) -> None:
    tutorial = spec_of("shop_web")
    tutorial.task.container.labels.update(
        {"traefik.enable": "true", f"{ROUTERS}.a.entrypoints": "websecure"}
    )
    assert not service.find_warnings(cluster.store, tutorial)
    for name in ("traefik-public", "traefik-certificates"):
        spec = api.NetworkSpec(annotations=named(name))
        cluster.request(networks.create(cluster.store, spec, cluster.ids, ""))
    [warning] = service.find_warnings(cluster.store, tutorial)
    for words in ("deploy.labels", "traefik-public", "server.port", "websecure to https"):
        assert words in warning
    served = web_spec("shop", site_labels("shop"), "task {networks {network_id: 'traefik-public'}}")
    assert not service.find_warnings(cluster.store, served)


def test_addon_lets_wider_and_narrower_rules_coexist(with_addon: Sites) -> None:
    with_addon.serve(ROOT, "shop", site_labels("shop", API, priority="1"))
    with_addon.serve(ROOT, "bank", site_labels("bank", f"{BANK} || Host(`www.bank.example.com`)"))
    with_addon.serve(ROOT, "rest", site_labels("rest", "Host(`*.example.com`)"))
    for labels in (
        site_labels("bank", priority="99"),
        site_labels("bank", "Host(`*.example.com`)"),
    ):
        with pytest.raises(FailedPrecondition, match="already serves"):
            with_addon.serve(ROOT, "bank", labels)


def test_deployer_needs_a_grant_for_a_wildcard(with_addon: Sites) -> None:
    spec = short_spec("*.shop.test:80 shop.test:80 www.shop.test=shop.test")
    anybody = with_addon.add_user("any", stacks=["shop"], domains=["*"])
    with pytest.raises(Refused, match=r"--domain-add \*\.shop\.test"):
        with_addon.deploy(anybody, "shop", spec)
    owner = with_addon.add_deployer("shop", "*.shop.test", "shop.test")
    with_addon.deploy(owner, "shop", spec)
    spec.annotations.labels[f"{ROUTERS}.shop_web-80.tls.options"] = "missing"
    with pytest.raises(Refused, match="use the domain"):
        with_addon.deploy(owner, "shop", spec)


AUTH = {f"{MIDDLEWARES}.auth.basicauth.users": "a"}
ADMIN = AUTH | {
    f"{ROUTERS}.admin.rule": f"{SHOP} && PathPrefix(`/admin`)",
    f"{ROUTERS}.admin.middlewares": "auth",
}


@pytest.mark.parametrize(
    ("labels", "words"),
    [
        (AUTH | {f"{ROUTERS}.web.middlewares": "auth"}, "on the router shop_web-80"),
        (AUTH | {f"{ROUTERS}.shop_web-80.middlewares": "auht"}, "middleware auht. Define it"),
        (ADMIN | {f"{ROUTERS}.admin.middlewares": "traefik-sso"}, "middleware traefik-sso"),
        (ADMIN | {f"{ROUTERS}.admin.middlewares": "auth@docker"}, "Remove its @docker"),
        (ADMIN | {f"{ROUTERS}.admin.entrypoints": "websecure"}, "Rename that to https"),
        ({"traefik.frontend.auth.basic.users": "a:b"}, "Traefik 3 ignores the label"),
        ({"caddy.0_basicauth": "/*"}, "Traefik 3 ignores the label"),
        ({"traefik.web.frontend.whiteList.sourceRange": "::1"}, "Traefik 3 ignores the label"),
    ],
)
def test_protection_that_cannot_work_is_refused(with_addon: Sites, labels, words: str) -> None:
    with pytest.raises(FailedPrecondition, match=words):
        with_addon.deploy(ROOT, "shop", short_spec("shop.example.com:80", labels))


def test_containers_old_password_is_refused_when_added(with_addon: Sites) -> None:
    spec = short_spec("shop.example.com:80", {})
    with_addon.deploy(ROOT, "shop", spec)
    spec.task.container.labels["traefik.frontend.auth.basic"] = "a:b"
    with pytest.raises(FailedPrecondition, match="open to everybody"):
        with_addon.deploy(ROOT, "shop", spec)


def test_label_with_two_values_is_refused(with_addon: Sites) -> None:
    spec = short_spec("shop.example.com:80", ADMIN)
    with_addon.deploy(
        with_addon.add_deployer("shop", "*"),
        "shop",
        spec,
    )
    spec.annotations.labels[f"{ROUTERS}.admin.Middlewares"] = "https-redirect"
    with pytest.raises(FailedPrecondition, match="different values"):
        with_addon.deploy(ROOT, "shop", spec)


@pytest.mark.parametrize(
    ("entry", "labels", "words"),
    [
        ("www.shop.example.com:80", ADMIN, ""),
        ("b.test=shop.example.com", ADMIN, ""),
        ("b.test:80", ADMIN, "b.test/admin is open to everybody"),
        ("b.test:80", ADMIN | {f"{ROUTERS}.b.rule": "Host(`b.test`) && PathPrefix(`/admin`)"}, ""),
        ("", AUTH, "middleware auth protects nothing"),
        ("", ADMIN | {f"{ROUTERS}.admin.entrypoints": "http"}, "com/admin is open to everybody"),
        ("", ADMIN | {f"{ROUTERS}.admin.rule": "Host(`a.localhost`)"}, "com is open to everybody"),
        ("", ADMIN | {f"{ROUTERS}.admin.rule": "PathPrefix(`/`)"}, "com is open to everybody"),
        ("", ADMIN | {f"{ROUTERS}.admin.rule": "Host('typo')"}, "com is open to everybody"),
        ("", ADMIN | {f"{ROUTERS}.admin.rule": "PathPrefix(`/admin`)"}, ""),
        ("", ADMIN | {"traefik.frontend.auth.basic": "a:b"}, "Traefik 3 ignores the label"),
        (
            "",
            ADMIN | {f"{ROUTERS}.admin.rule": "Host(`b`)", f"{ROUTERS}.admin.service": "b"},
            "protects b only on the domains in its rule",
        ),
    ],
)
def test_gap_in_a_protection_gets_a_warning(with_addon: Sites, entry, labels, words) -> None:
    spec = short_spec(f"shop.example.com:80 {entry}", labels)
    spec.task.networks[0].network_id = "traefik-public"
    warnings = service.find_warnings(with_addon.store, spec)
    assert [words in warning for warning in warnings] == ([True] if words else [])
