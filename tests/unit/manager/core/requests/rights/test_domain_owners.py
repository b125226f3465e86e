"""No deployer takes another stack's domain, or configures the proxy (docs/design/domains.md)."""

import shlex

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest, Refused
from tests.support.cores.stacks_with_users import PASSWORD_HASH, StacksWithDomains, site_of, spec_of
from tests.support.users import ROOT

ROUTER = {"traefik.enable": "true", "traefik.http.routers.a.rule": "Host(`own.test`)"}


@pytest.fixture
def cluster() -> StacksWithDomains:
    return StacksWithDomains()


def add_deployer(cluster: StacksWithDomains, stack: str, *domains: str) -> api.Caller:
    return cluster.add_user(f"{stack}-ci", stacks=[stack], domains=domains)


@pytest.mark.parametrize(
    ("grant", "allowed", "refused"),
    [
        ("a.test", "a.test", "b.test www.a.test *.a.test"),
        ("*", "free.test", "bank.test own.test a.mail.test a.blog.test *.free.test"),
        ("*.blog.test", "a.blog.test a.b.blog.test *.blog.test", "wiki.blog.test blog.test"),
        ("*.test", "free.test *.free.test", "bank.test own.test a.mail.test a.blog.test"),
        ("a.mail.test", "a.mail.test", "b.mail.test"),
    ],
)
def test_narrowest_claim_to_a_domain_wins(cluster, grant: str, allowed: str, refused: str) -> None:
    cluster.deploy(ROOT, "mail", site_of("mail_web", "*.mail.test:80"))
    cluster.deploy(ROOT, "own", site_of("own_web", "", ROUTER))
    add_deployer(cluster, "blog", "*.blog.test")
    add_deployer(cluster, "wiki", "wiki.blog.test")
    shop = add_deployer(cluster, "shop", grant)
    for name in refused.split():
        with pytest.raises(Refused) as raised:
            cluster.deploy(shop, "shop", site_of("shop_web", f"{name}:80"))
        assert f"--domain-add {shlex.quote(name)} shop-ci" in str(raised.value)
    for name in allowed.split():
        cluster.deploy(shop, "shop", site_of("shop_web", f"{name}:80"))


@pytest.mark.parametrize("domain", ["", "a*.test", "*.*.test", "10.0.0.1", "a.test/b", "A.test"])
def test_user_gets_only_valid_domains(cluster, domain: str) -> None:
    with pytest.raises(InvalidRequest, match="can't have the domain"):
        add_deployer(cluster, "shop", domain)


def test_colleague_with_a_narrower_domain_is_no_conflict(cluster) -> None:
    cluster.add_user("ann", stacks=["shop"], domains=["a.test"])
    cluster.deploy(add_deployer(cluster, "shop", "*"), "shop", site_of("shop_web", "a.test:80"))


@pytest.mark.parametrize("grant", ["*", "bank.test"])
def test_deployer_joins_no_domain_of_another_stack(cluster, grant: str) -> None:
    shop, spec = add_deployer(cluster, "shop", grant), site_of("shop_web", "bank.test/shop:80")
    with pytest.raises(Refused, match=r"use the domain bank\.test/shop"):
        cluster.deploy(shop, "shop", spec)
    cluster.deploy(ROOT, "shop", spec)
    cluster.deploy(shop, "shop", site_of("shop_web", "bank.test/shop:81"))
    for entry, fields in (
        ("login", {}),
        ("shop", {"allow": ["::1/128"]}),
        ("shop", {"open": True}),
    ):
        with pytest.raises(Refused, match=r"Another stack has bank\.test"):
            cluster.deploy(shop, "shop", site_of("shop_web", f"bank.test/{entry}:80", **fields))
    owner = add_deployer(cluster, "bank")
    cluster.deploy(owner, "bank", site_of("bank_web", "bank.test:80 bank.test/new:80"))


def test_redirect_needs_a_grant_too(cluster) -> None:
    spec = site_of("shop_web", "a.test:80 b.test=a.test")
    with pytest.raises(Refused, match=r"use the domain b\.test"):
        cluster.deploy(add_deployer(cluster, "shop", "a.test"), "shop", spec)


def test_deployer_protects_a_domain_but_names_no_middleware(cluster) -> None:
    shop = add_deployer(cluster, "shop", "a.test")
    spec = site_of("shop_web", "a.test:80", passwords={"ann": PASSWORD_HASH}, allow=["::1/128"])
    cluster.deploy(shop, "shop", spec)
    spec.domains[0].middlewares.append("bank-token")
    with pytest.raises(Refused, match="use the middleware bank-token"):
        cluster.deploy(shop, "shop", spec)


@pytest.mark.parametrize("key", ["traefik.enable", "Traefik.http.routers.a.rule", "caddy_0"])
def test_deployer_adds_no_label_for_a_proxy(cluster, key: str) -> None:
    in_container = spec_of("shop_web")
    in_container.task.container.labels[key] = "true"
    for spec in (site_of("shop_web", "", {key: "true"}), in_container):
        with pytest.raises(Refused, match=f"change the label {key}"):
            cluster.deploy(cluster.deployer, "shop", spec)


def test_deployer_keeps_what_an_admin_has_deployed(cluster) -> None:
    def build(labels: dict[str, str]) -> api.ServiceSpec:
        return site_of("shop_web", "*.a.test:80", labels, middlewares=["sso"])

    cluster.deploy(ROOT, "shop", spec := build(ROUTER))
    spec.task.container.image = "newer"
    cluster.deploy(cluster.deployer, "shop", spec)
    for labels in ({"traefik.enable": "true"}, ROUTER | {"traefik.enable": "1"}):
        with pytest.raises(Refused, match="change the label"):
            cluster.deploy(cluster.deployer, "shop", build(labels))
    cluster.deploy(cluster.deployer, "shop", build({}))


def test_deployer_cannot_act_as_the_proxy(cluster) -> None:
    spec = spec_of("shop_web", "task {networks {network_id: 'swarm-proxy'}}")
    with pytest.raises(Refused, match="swarm-proxy"):
        cluster.deploy(add_deployer(cluster, "shop", "*"), "shop", spec)
    for caller in (cluster.deployer, cluster.viewer):
        with pytest.raises(Refused):
            cluster.call(caller, "ListDomains", api.ListDomainsRequest())


def test_other_users_see_no_protections(cluster) -> None:
    protections = {"passwords": {"ann": PASSWORD_HASH}, "allow": ["::1/128"], "middlewares": ["a"]}
    cluster.deploy(ROOT, "bank", site_of("bank_web", "bank.test:80", **protections))
    row = cluster.store.service_by_name("bank_web")
    view = api.ServiceView(service=row, spec=cluster.store.current_spec(row.id))
    for caller in (cluster.deployer, cluster.viewer):
        shown = cluster.show(caller, api.ListServicesResponse(services=[view]))
        assert list(shown.services[0].spec.domains) == [api.Domain(name="bank.test", port=80)]
