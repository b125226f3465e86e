"""`swarmctl addon`, with the real files and the managers' real checks."""

import io
import os
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.cli import addon
from swarm.client.operations.addons.floating_ip import judge_address
from swarm.manager.core.controlapi import secrets_configs
from swarm.manager.core.errors import InvalidRequest
from tests.support.fakes.builder import Builder

HTTPS = ("addon", "enable", "https")
OWN_AUTHORITY = "https://ca.example.com/acme"


class Managers(Builder):
    def list_variables(self) -> set[str]:
        views = self.ListServices(None, None).services
        return {entry for view in views for entry in view.spec.task.container.env}

    def list_secrets(self) -> list[api.Secret]:
        return list(self.cluster.store.rows(api.Secret))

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
    email, proxies = "DOMAIN_EMAIL=a@example.com", "TRUSTED_PROXIES=10.1.0.0/16,10.2.0.1"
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
        ("TRUSTED_PROXIES=10.0.0.1], insecure: true, a: [", "IPv4"),
        ("TRUSTED_PROXIES=$(id)", "IPv4"),
        ("TRUSTED_PROXIES=10.0.0.1\n", "IPv4"),
        ("TRUSTED_PROXIES=10.0.0.256", "IPv4"),
        ("TRUSTED_PROXIES=0.0.0.0/0", "IPv4"),
    ],
)
def test_wrong_value_changes_nothing(managers, word, error):
    assert error in managers.refuse(*HTTPS, "--yes", word)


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
