"""`swarmctl addon`, with the real files and the managers' real checks."""

import io
import json
import os
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest

from swarm import api
from swarm.cli import addon
from swarm.cli.machines import upgrade
from swarm.client import SwarmError
from swarm.client.operations.addons.floating_ip import judge_address
from swarm.client.operations.waiting import health
from swarm.gateways.certificates.pem import read_own
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.networks.certificates import withdraws_addresses
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.stacks import stack_rollback
from swarm.manager.core.controlapi.stacks.stack_images import StackImages
from swarm.manager.core.errors import InvalidRequest
from swarm.model.networks import dns_providers
from tests.support.fakes.builder import Builder
from tests.support.https.own_certificates import INTERMEDIATE, ROOT, issue

HTTPS = ("addon", "enable", "https")
OWN_AUTHORITY = "https://ca.example.com/acme"
UPGRADE = ("cluster", "upgrade")
TRAEFIK, PYTHON = "traefik:v3.7", "docker.io/library/python:3.15-slim"
FIRST, GOOD, BAD = (f"sha256:{64 * digit}" for digit in "123")


class Managers(Builder):
    """With the image BAD, Traefik runs, but no site answers."""

    def __init__(self, swarmctl) -> None:
        super().__init__(swarmctl)
        # The registry has FIRST for all other tags. "" makes it fail.
        self.digest_by_tag = {"swarm-certificates": ""}
        self.site_status, self.bad_status = 200, 502
        self.stack_state = api.RELEASE_STATE_SUCCEEDED

    def find_image(self, service: str = "traefik_traefik") -> str:
        store = self.cluster.store
        return store.current_spec(store.service_by_name(service).id).task.container.image

    def list_variables(self) -> set[str]:
        views = self.ListServices(None, None).services
        return {entry for view in views for entry in view.spec.task.container.env}

    def list_secrets(self) -> list[api.Secret]:
        return list(self.cluster.store.rows(api.Secret))

    def read_mounted(self) -> dict[str, str]:
        """Return the secrets that the user has given to the certificate service."""
        store = self.cluster.store
        spec = store.current_spec(store.service_by_name("traefik_certificates").id)
        given = (one for one in spec.task.container.secrets if one.file.name.isupper())
        return {one.file.name: store.secret(one.secret_id).spec.data.decode() for one in given}

    def refuse(self, *words: str) -> str:
        """Run a command that must fail without changing anything, and return its error."""
        before = self.ListServices(None, None), self.list_secrets(), len(self.built)
        done = self.swarmctl(*words)
        assert done.code == 1
        assert (self.ListServices(None, None), self.list_secrets(), len(self.built)) == before
        return done.err

    def ListServices(self, _request, _context):
        store = self.cluster.store
        rows = store.rows(api.Service)
        views = [api.ServiceView(service=r, spec=store.spec(r.id, r.revision)) for r in rows]
        return api.ListServicesResponse(services=views)

    def ResolveImages(self, request, _context):
        def resolve(query: api.ImageQuery) -> api.ResolvedImage:
            digest = self.digest_by_tag.get(query.reference, FIRST)
            remote = api.ResolvedImage(digest=digest, error="" if digest else "It is down.")
            if query.stack:
                StackImages(self.cluster.store, query.stack).add_kept(query, remote)
            return images.resolve_locally(self.cluster.store, query.reference, "") or remote

        yield api.ResolveImagesResponse(images=map(resolve, request.queries))

    def CheckHealth(self, _request, _context):
        status = self.bad_status if BAD in str(self.ListServices(None, None)) else self.site_status
        sites = [api.SiteAnswer(url="https://shop.example", status=status)]
        return api.CheckHealthResponse(result={"state": self.stack_state}, sites=sites)

    def StackHistory(self, request, _context):
        newest = self.cluster.store.releases_of(request.name)[-1:] or [api.Release()]
        return api.StackHistoryResponse(releases=[{"release": newest[0], "is_serving": True}])

    def RollbackStack(self, request, _context):
        cluster = self.cluster
        change, answer = stack_rollback.rollback(cluster.store, request, cluster.ids, 1, "me")
        cluster.apply([change])
        return answer

    def ListSecrets(self, _request, _context):
        return api.ListSecretsResponse(secrets=self.list_secrets())

    def CreateSecret(self, request, _context):
        cluster = self.cluster
        cluster.apply([secrets_configs.create(cluster.store, request.spec, cluster.ids, "me")])
        return api.CreateSecretResponse()

    def Plan(self, request, context):
        try:
            return super().Plan(request, context)
        except InvalidRequest as error:
            return context.abort(grpc.StatusCode.INVALID_ARGUMENT, error.message)


@pytest.fixture
def managers(tmp_path, monkeypatch, manager_class, swarmctl, request) -> Managers:
    made = Managers(swarmctl)
    for name in (name for name in dir(made) if name[0].isupper()):
        monkeypatch.setattr(manager_class, name, getattr(made, name))
    request.getfixturevalue("manager")
    monkeypatch.setattr(addon.DeploymentDisplay, "wait", lambda *_, **__: None)
    monkeypatch.chdir(tmp_path)
    return made


@pytest.fixture
def serving(managers, monkeypatch) -> Managers:
    """Return a cluster with the add-on https and a site, whose nodes need no upgrade."""
    managers.run(*HTTPS, "--yes", "DOMAIN_EMAIL=a@example.com")
    site = managers.cluster.spec()
    site.domains.add(name="shop.example", port=80)
    monkeypatch.setattr(health, "ERRORS_TOLERATED_NS", 0)
    monkeypatch.setattr(upgrade, "RollingUpgrade", lambda *_: Mock(find_machines=list, skipped=[]))
    managers.cluster.create_service("shop", site)
    return managers


def test_upgrade_brings_new_images_and_keeps_values(serving, swarmctl):
    assert serving.run(*UPGRADE) == serving.run(*UPGRADE, "--plan") == []
    serving.digest_by_tag |= {TRAEFIK: GOOD, PYTHON: GOOD}
    assert swarmctl(*UPGRADE, "--plan").code == 2
    assert serving.run(*UPGRADE) == ["swarm-certificates"]
    assert serving.built[-1].build_args["BASE"] == f"{PYTHON}@{GOOD}"
    assert serving.find_image() == f"{TRAEFIK}@{GOOD}"
    assert "DOMAIN_EMAIL=a@example.com" in serving.list_variables()


def test_upgrade_keeps_a_pinned_version(serving):
    serving.run(*HTTPS, "TRAEFIK_VERSION=v3.7.9")
    serving.digest_by_tag[TRAEFIK] = GOOD
    serving.run(*UPGRADE)
    assert serving.find_image() == f"traefik:v3.7.9@{FIRST}"


@pytest.mark.parametrize("command", [UPGRADE, HTTPS])
def test_image_that_silences_a_site_is_taken_back(serving, swarmctl, command):
    serving.digest_by_tag[TRAEFIK] = BAD
    done = swarmctl(*command)
    assert (done.code, serving.find_image()) == (1, f"{TRAEFIK}@{FIRST}")
    assert "https://shop.example answers 502" in done.err
    assert "earlier release runs again. Look" in done.err


@pytest.mark.parametrize(
    ("before", "after", "kept"),
    [(401, 200, FIRST), (302, 404, FIRST), (401, 403, BAD), (404, 200, BAD), (404, 404, BAD)],
    ids=range(5),
)
def test_lost_page_or_password_is_taken_back(serving, swarmctl, before, after, kept):
    serving.site_status, serving.bad_status, serving.digest_by_tag[TRAEFIK] = before, after, BAD
    swarmctl(*UPGRADE)
    assert serving.find_image() == f"{TRAEFIK}@{kept}"


def test_site_that_was_down_before_stops_no_upgrade(serving):
    serving.site_status, serving.digest_by_tag[TRAEFIK] = 500, BAD
    serving.run(*UPGRADE)
    assert serving.find_image() == f"{TRAEFIK}@{BAD}"


@pytest.mark.parametrize(
    ("state_before", "new", "kept"),
    [
        (api.RELEASE_STATE_SUCCEEDED, GOOD, FIRST),
        (api.RELEASE_STATE_FAILED, GOOD, GOOD),
        (api.RELEASE_STATE_FAILED, BAD, FIRST),
    ],
    ids=range(3),
)
def test_failed_addon_goes_back_if_it_got_worse(serving, monkeypatch, state_before, new, kept):
    serving.stack_state, serving.digest_by_tag[TRAEFIK] = state_before, new
    monkeypatch.setattr(addon.DeploymentDisplay, "wait", Mock(side_effect=[SwarmError("No."), 0]))
    assert serving.swarmctl(*UPGRADE).code == 1
    assert serving.find_image() == f"{TRAEFIK}@{kept}"


@pytest.mark.parametrize("tag", [TRAEFIK, PYTHON])
def test_failing_registry_stops_upgrade_but_no_setting(serving, tag):
    serving.digest_by_tag[tag] = ""
    assert "It is down.\nThe stack traefik keeps running" in serving.refuse(*UPGRADE)
    assert serving.run(*HTTPS, "MEMORY_MB=999") == []
    assert serving.find_image() == f"{TRAEFIK}@{FIRST}"


def test_failed_addon_does_not_keep_back_the_others(serving, swarmctl):
    serving.run("addon", "enable", "monitoring")
    grafana = serving.find_image("monitoring_grafana").partition("@")[0]
    serving.digest_by_tag |= {TRAEFIK: "", grafana: GOOD}
    assert swarmctl(*UPGRADE).code == 1
    assert serving.find_image("monitoring_grafana") == f"{grafana}@{GOOD}"


def test_upgrade_leaves_own_and_exported_stacks_alone(serving, swarmctl):
    Path("own.yml").write_text("services: {own: {image: own}}")
    serving.run("stack", "deploy", "-c", "own.yml", "monitoring")
    serving.run(*swarmctl("addon", "export", "https", "files").out.split("`")[1].split()[1:])
    serving.digest_by_tag[TRAEFIK], before = GOOD, serving.ListServices(None, None)
    done = swarmctl(*UPGRADE)
    assert (done.code, serving.ListServices(None, None)) == (0, before)
    assert "Skipped stack traefik" in done.err


def test_plan_creates_nothing_and_asks_nothing(managers, swarmctl):
    done = swarmctl(*HTTPS, "--plan")
    assert done.code == 2, done.err
    assert "certificates-key" in done.out
    assert not managers.list_secrets()
    assert not managers.built


def test_terms_are_asked_once_for_each_authority(managers):
    assert "letsencrypt.org/repository/).\nTo continue, add --yes" in managers.refuse(*HTTPS)
    managers.run(*HTTPS, "--yes")
    managers.run(*HTTPS)
    assert f"terms of {OWN_AUTHORITY}" in managers.refuse(*HTTPS, f"ACME_DIRECTORY={OWN_AUTHORITY}")


@pytest.mark.parametrize(("answer", "code"), [("y\n", 0), ("\n", 1)])
def test_user_at_a_terminal_answers(managers, swarmctl, monkeypatch, answer, code):
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    assert swarmctl(*HTTPS).code == code
    assert bool(managers.list_secrets()) == (code == 0)


def test_second_run_on_another_client_changes_nothing(managers, monkeypatch):
    assert managers.run(*HTTPS, "--yes", "DOMAIN_EMAIL=a@example.com") == ["swarm-certificates"]
    monkeypatch.setenv("ACME_DIRECTORY", OWN_AUTHORITY)
    umask = os.umask(0o077)
    try:
        managers.run(*HTTPS, "--plan")
    finally:
        os.umask(umask)


def test_older_swarmctl_does_not_downgrade_an_addon(managers, monkeypatch):
    version = "swarm.client.operations.addons.addon.VERSION"
    for newer in ("0.9.0", "0.10.0+g1"):
        monkeypatch.setattr(version, newer)
        managers.run(*HTTPS, "--yes")
    monkeypatch.setattr(version, "0.9.0")
    assert "has the version 0.10.0, and" in managers.refuse(*HTTPS, "--yes")


def test_values_are_kept_until_they_are_emptied(managers):
    email, proxies = (
        "DOMAIN_EMAIL=a@example.com",
        "TRUSTED_PROXIES=10.1.0.0/16,10.2.0.1,2001:db8::/32",
    )
    managers.run(*HTTPS, "--yes", email)
    managers.run(*HTTPS, proxies)
    assert {email, proxies} <= managers.list_variables()
    managers.run(*HTTPS, "DOMAIN_EMAIL=")
    assert {"DOMAIN_EMAIL=", proxies} <= managers.list_variables()


@pytest.mark.parametrize(
    ("word", "error"),
    [
        ("EMAIL=", 'has no key "EMAIL". It has ACME_DIRECTORY'),
        ("monitoring", "Write KEY=VALUE"),
        ("ACME_DIRECTORY=https://me:password@ca.example.com/", "without a password"),
        ("ACME_ROOT=root.crt", "$(cat root.crt)"),
        ("ACME_ROOT=-----BEGIN PRIVATE KEY-----\nAA\n-----END PRIVATE KEY-----", "only cert"),
        ("DOMAIN_EMAIL={{.Node.ID}}@example.com", "an address such as"),
        ("DNS_PROVIDER=cloudfare", "must be one of aliyun, "),
        ("DNS_PROVIDER=cloudflare", "needs DNS_CREDENTIALS=FILE"),
        ("DNS_CREDENTIALS=file", "needs DNS_PROVIDER"),
        ("DNS_FAILOVER=yes", "true or false"),
        ("DNS_FAILOVER=true", "needs your DNS provider"),
        ("MEMORY_MB=199", "at least 200"),
        ("MEMORY_MB=$(id)", "at least 200"),
        ("READ_TIMEOUT=60", "such as 30m"),
        ("TRAEFIK_VERSION=v3.6.9", "from v3.7 on"),
        ("TRAEFIK_VERSION=latest", "from v3.7 on"),
        ("DNS_RESOLVERS=dns.example.com", "IPv4"),
        ("TRUSTED_PROXIES=10.0.0.1], insecure: true, a: [", "IP addresses"),
        ("TRUSTED_PROXIES=$(id)", "IP addresses"),
        ("TRUSTED_PROXIES=10.0.0.1\n", "IP addresses"),
        ("TRUSTED_PROXIES=10.0.0.256", "IP addresses"),
        ("TRUSTED_PROXIES=::/0", "IP addresses"),
        ("TRUSTED_PROXIES=0.0.0.0/0", "IP addresses"),
    ],
)
def test_wrong_value_changes_nothing(managers, word, error):
    assert error in managers.refuse(*HTTPS, "--yes", word)


def test_limits_and_version_reach_traefik(managers):
    managers.run(*HTTPS, "--yes", "MEMORY_MB=1000", "READ_TIMEOUT=4h", "TRAEFIK_VERSION=v3.7.9")
    store = managers.cluster.store
    task = store.current_spec(store.service_by_name("traefik_traefik").id).task
    assert task.container.image.startswith("traefik:v3.7.9")
    assert task.resources.limits.memory_bytes == 1000 << 20
    assert "readTimeout: 4h" in task.container.args[0]


def test_failover_stays_on_and_keeps_its_provider(managers):
    Path("token").write_text("t0ken")
    managers.run(*HTTPS, "--yes", "DNS_PROVIDER=hetzner", "DNS_CREDENTIALS=token")
    assert not withdraws_addresses(managers.cluster.store)
    managers.run(*HTTPS, "DNS_FAILOVER=true")
    managers.run(*HTTPS, "DOMAIN_EMAIL=a@example.com")
    assert withdraws_addresses(managers.cluster.store)
    assert "needs your DNS provider" in managers.refuse(*HTTPS, "DNS_PROVIDER=")


def test_failover_is_refused_at_an_untested_provider(managers):
    Path("token").write_text("t0ken")
    namecheap = ("DNS_PROVIDER=namecheap", "DNS_CREDENTIALS=token")
    managers.run(*HTTPS, "--yes", *namecheap)
    assert "Move the zone to one of cloudflare" in managers.refuse(*HTTPS, "DNS_FAILOVER=true")
    managers.run(*HTTPS, "DNS_FAILOVER=true", "DNS_PROVIDER=hetzner", "DNS_CREDENTIALS=token")
    assert "doesn't work with namecheap" in managers.refuse(*HTTPS, *namecheap)


def test_upgrade_warns_of_failover_at_an_untested_provider(serving, swarmctl, monkeypatch):
    Path("token").write_text("t0ken")
    with monkeypatch.context() as earlier:
        earlier.setattr(dns_providers, "FAILOVER_PROVIDERS", ["namecheap"])
        serving.run(*HTTPS, "DNS_FAILOVER=true", "DNS_PROVIDER=namecheap", "DNS_CREDENTIALS=token")
    serving.digest_by_tag[TRAEFIK] = GOOD
    done = swarmctl(*UPGRADE)
    assert (done.code, serving.find_image()) == (0, f"{TRAEFIK}@{GOOD}")
    assert "doesn't work with namecheap" in done.err
    assert "DNS_CREDENTIALS" in serving.read_mounted()
    assert not withdraws_addresses(serving.cluster.store)
    assert "namecheap" not in swarmctl(*HTTPS, "DNS_FAILOVER=false").err


def test_credentials_are_kept_only_for_their_provider(managers, swarmctl):
    Path("token").write_text("t0ken==\n")
    words = (*HTTPS, "--yes", "DNS_PROVIDER=hetzner", "DNS_CREDENTIALS=token")
    assert "t0ken" not in swarmctl(*words, "--plan", "--show-values").out
    managers.run(*words)
    managers.run(*HTTPS, "DOMAIN_EMAIL=a@example.com")
    assert json.loads(managers.read_mounted()["DNS_CREDENTIALS"]) == {"auth_token": "t0ken=="}
    assert "t0ken" not in str(managers.ListServices(None, None))
    assert "needs DNS_CREDENTIALS" in managers.refuse(*HTTPS, "DNS_PROVIDER=cloudflare")
    managers.run(*HTTPS, "DNS_PROVIDER=")
    assert managers.read_mounted() == {}


def test_credentials_are_read_like_an_env_file(managers):
    text = "# Schlüssel\r\nexport auth_access_key=a # ours\r\nauth-access-secret='b$c\"'\r\n"
    Path("file").write_bytes(text.encode("latin-1"))
    managers.run(*HTTPS, "--yes", "DNS_PROVIDER=route53", "DNS_CREDENTIALS=file")
    options = json.loads(managers.read_mounted()["DNS_CREDENTIALS"])
    assert options == {"auth_access_key": "a", "auth_access_secret": 'b$c"'}


@pytest.mark.parametrize(
    ("path", "text", "error"),
    [
        ("t0ken", "", "Can't read file 1"),
        ("file", "t0ken", "as in auth_access_key=VALUE, auth_access_secret=VALUE."),
        ("file", "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=t0ken", "as in auth_access_key="),
        ("file", "auth_access_key=a\nauth_access_secret=b\nt0ken", "one line for each option"),
        ("file", "auth_access_key=a\nauth_access_secret=b$t0ken", "in single quotes"),
        (
            "file",
            'auth_access_key=a\nauth_access_secret="b"t0ken"',
            "Line 2: auth_access_secret has",
        ),
    ],
)
def test_wrong_credentials_are_refused_and_not_quoted(managers, path, text, error):
    Path("file").write_text(text)
    said = managers.refuse(*HTTPS, "--yes", "DNS_PROVIDER=route53", f"DNS_CREDENTIALS={path}")
    assert error in said
    assert "t0ken" not in said


SHOP = issue("shop", INTERMEDIATE, "shop.example", "*.shop.example")
EXPIRED = issue("old", INTERMEDIATE, "shop.example", days=-1)


def test_outage_page_must_be_text_in_utf_8(managers):
    page = "<p>Gleich zurück</p>\r\n"
    for encoding in ("latin-1", "utf-16-le"):
        Path("page").write_bytes(page.encode(encoding))
        assert "UTF-8" in managers.refuse(*HTTPS, "--yes", "OUTAGE_PAGE=page")
    Path("page").write_text(" ")
    assert "empty" in managers.refuse(*HTTPS, "--yes", "OUTAGE_PAGE=page")
    Path("page").write_bytes(page.encode("utf-8-sig"))
    assert "OUTAGE_PAGE_2" in managers.refuse(*HTTPS, "--yes", "OUTAGE_PAGE_2=page")
    managers.run(*HTTPS, "--yes", "OUTAGE_PAGE=page")
    assert managers.read_mounted() == {"OUTAGE_PAGE": "<p>Gleich zurück</p>\n"}


def test_own_certificates_are_ordered_kept_and_removed(managers, swarmctl):
    Path("crt").write_text(ROOT.pem + INTERMEDIATE.pem + SHOP.pem)
    Path("key").write_text(SHOP.key_pem().strip())
    said = swarmctl(*HTTPS, "--yes", "CERTIFICATE=key,crt").out
    assert "It covers shop.example, *.shop.example until " in said
    managers.run(*HTTPS, "CERTIFICATE_BLOG=crt,key")
    found = read_own(managers.read_mounted()["CERTIFICATE"])
    assert [one.domain for one in found] == ["shop.example", "*.shop.example"]
    assert found[0].chain == SHOP.pem + INTERMEDIATE.pem
    assert "among CERTIFICATE, CERTIFICATE_BLOG" in managers.refuse(*HTTPS, "CERTIFICATE_BOLG=")
    managers.run(*HTTPS, "CERTIFICATE=")
    assert list(managers.read_mounted()) == ["CERTIFICATE_BLOG"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (SHOP.key_pem(), "no certificate in PEM format"),
        (SHOP.pem, "hold 0 private keys"),
        (SHOP.pem + SHOP.key_pem(b"password"), "has a password"),
        (SHOP.pem + EXPIRED.key_pem(), "belongs to none"),
        (SHOP.pem + SHOP.key_pem() + ROOT.pem, "lack the certificate of the issuer"),
        (EXPIRED.pem + EXPIRED.key_pem(), "The certificate is valid only from"),
        (SHOP.pem + SHOP.key_pem() + issue("intermediate", ROOT, days=-1).pem, "An issuer is"),
        (ROOT.pem + ROOT.key_pem(), "names no domain"),
    ],
    ids=range(8),
)
def test_unusable_certificate_changes_nothing(managers, text, error):
    Path("file").write_text(text)
    assert error in managers.refuse(*HTTPS, "--yes", "CERTIFICATE=file")


def test_password_is_created_and_shown_only_once(managers, swarmctl):
    first = swarmctl("addon", "enable", "monitoring", "--quiet")
    [secret] = managers.list_secrets()
    password = secret.spec.data.decode()
    assert first.out.split()[-1] == password
    assert "password" not in swarmctl("addon", "enable", "monitoring").out
    assert managers.list_secrets() == [secret]
    assert password not in str(managers.ListServices(None, None))


@pytest.mark.parametrize(
    ("stack", "error"),
    [("traefik", "`swarmctl stack rm traefik`"), ("own", "in use by service 'own_traefik'")],
)
def test_own_proxy_is_left_alone(managers, stack, error):
    Path("own.yml").write_text("services: {traefik: {image: traefik, ports: ['80:80']}}")
    managers.run("stack", "deploy", "-c", "own.yml", stack)
    assert error in managers.refuse(*HTTPS, "--yes")


def test_labels_of_a_deployer_give_no_values(managers):
    spec = managers.cluster.spec()
    spec.confined = True
    spec.annotations.labels.update(
        {"com.docker.stack.namespace": "traefik", "swarm.addon": "https"}
    )
    managers.cluster.create_service("traefik_traefik", spec)
    assert "which another stack has" in managers.refuse(*HTTPS, "--yes")


def test_exported_stack_is_replaced_only_with_consent(managers, swarmctl, monkeypatch):
    managers.add_image("python:3.15-slim")
    managers.run(*HTTPS, "--yes")
    _, *deploy = swarmctl("addon", "export", "https", "my/files").out.split("`")[1].split()
    assert "already exists" in managers.refuse("addon", "export", "https", "my/files")
    monkeypatch.setenv("ACME_DIRECTORY", OWN_AUTHORITY)
    assert managers.run(*deploy) == []
    monkeypatch.delenv("ACME_DIRECTORY")
    assert "undoes your changes" in managers.refuse(*HTTPS)
    managers.run(*HTTPS, "--yes")
    assert f"ACME_DIRECTORY={OWN_AUTHORITY}" in managers.list_variables()


def test_floating_ip_needs_two_nodes_with_host_network(managers):
    enable = ("addon", "enable", "floating-ip")
    assert "as in ADDRESS=" in managers.refuse(*enable)
    assert "ADDRESS must be" in managers.refuse(*enable, "ADDRESS=192.0.2.9/24")
    assert "from 1 to 255" in managers.refuse(*enable, "ADDRESS=192.0.2.9", "ROUTER_ID=256")
    assert 'allow = ["host-network"]' in managers.refuse(*enable, "ADDRESS=192.0.2.9")


def test_floating_ip_must_have_a_holder_that_others_reach():
    assert "No node has taken" in judge_address({"n1": [], "n2": []}, "192.0.2.9")
    in_a_cloud = {"n1": ["has-address", "address-answers"], "n2": []}
    assert "can't be reached from node n2" in judge_address(in_a_cloud, "192.0.2.9")
