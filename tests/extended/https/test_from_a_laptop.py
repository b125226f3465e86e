"""A laptop follows the how-to, and then meets its errors. extended/readme has the usual path."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.https.images import write_traefik_image
from tests.support.https.programs import DOCKER_HUB
from tests.support.https.site import DOMAIN
from tests.support.images.registry import Registry, publish
from tests.support.pages import HTTPS_PAGE, blocks_of
from tests.support.ssh.internet import serve_internet
from tests.support.ssh.site import SshSite, start_site
from tests.support.waiting import until

pytestmark = [pytest.mark.timeout(1200), pytest.mark.xdist_group("laptop")]

DEPLOY = "swarmctl stack deploy -c stack.yaml"
LIST_SERVICES = "swarmctl service ls --quiet"


def write_stack(site: SshSite, domain: str, setting: str = "") -> None:
    """Write stack.yaml, which has the domain in line 5."""
    site.laptop.path("/home/anna/stack.yaml").write_text(f"""services:
  db: {{image: swarm/demo}}
  web:
    image: swarm/demo
    x-domains: ["{domain}:8000"]
    {setting}
""")


def refuse_stack(site: SshSite, domain: str, setting: str = "") -> str:
    """Deploy a stack that must fail without creating a service, and return the error."""
    write_stack(site, domain, setting)
    before = site.run(LIST_SERVICES)
    error = site.run(f"{DEPLOY} wrong", exit_code=1)
    assert site.run(LIST_SERVICES) == before
    assert "stack.yaml:5: " in error
    return error


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshSite]:
    """Run all commands of the page as they stand. Then leave the laptop only its token."""
    init, enable, *others = (block.text for block in blocks_of(HTTPS_PAGE) if block.is_run)
    with (
        start_site("n1", "n2", "n3", others=["outside"]) as site,
        serve_internet(site, tmp_path_factory.mktemp("hub")),
    ):
        site.run(init)
        assert "swarmctl addon enable https" in refuse_stack(site, DOMAIN)
        screen = site.run(f"echo y | script -qec {shlex.quote(enable)} /dev/null")
        assert "accept the terms of Let's Encrypt" in screen
        assert "Building image swarm-certificates" in screen
        assert f"serves https://{DOMAIN}." in site.run("".join(others))
        site.run("""swarmctl user create ben --role admin >token
            rm -r .ssh
            swarmctl context create direct --token-stdin <token
            swarmctl context use direct""")
        yield site


def test_each_domain_has_its_own_port_and_middlewares(site: SshSite) -> None:
    for machine in (site.others["outside"], site.laptop):
        machine.shell(f"echo {site['n1'].address} one.example.com two.example.com >>/etc/hosts")
    site.laptop.path("/home/anna/stack.yaml").write_text("""services:
  web:
    image: swarm/demo
    x-domains: [{name: one.example.com, port: 8000, middlewares: [Blog_mark]}, two.example.com:9000]
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.middlewares.Blog_mark.headers.customResponseHeaders.Mark: marked
        traefik.http.services.Blog_mark.loadbalancer.server.port: "8000"
        swarm.site.check: "off"
""")
    site.run(f"{DEPLOY} Blog")
    assert "marked" in site.run("curl -fsSi https://one.example.com/")
    # Nothing listens on port 9000.
    until(lambda: "back soon" in site.run("curl -s --retry 0 https://two.example.com/ || true"))


def test_second_enable_replaces_no_task(site: SshSite) -> None:
    list_tasks = "swarmctl stack ps --quiet --filter desired-state=running traefik"
    before, enable = site.run(list_tasks), "swarmctl addon enable https"
    for output in (site.run(enable), site["n2"].shell(enable)):
        assert "nothing has changed" in output
    assert site.run(list_tasks) == before


def test_upgrade_brings_new_images_and_undoes_a_bad_one(site: SshSite, tmp_path: Path) -> None:
    def release_traefik(patch: str) -> str:
        write_traefik_image(tmp_path / "image.tar", patch)
        publish(tmp_path / "hub", tmp_path / "image.tar", "library/")
        return f"traefik:v3.7@{Registry.tags['library/traefik:v3.7']}"

    def check_served_by(image: str) -> None:
        running = "--no-trunc --filter desired-state=running --format '{{.Image}}' traefik_traefik"
        assert site.run(f"swarmctl service ps {running}").split() == 3 * [image]
        for node in site.nodes.values():
            site.run(f"curl -fsS --connect-to ::{node.address}: https://{DOMAIN}/")

    upgrade, good = "swarmctl cluster upgrade", release_traefik("/^accessLog/d")
    # A space gives the base a new digest.
    kind, manifest = Registry.blobs[Registry.tags[base := "library/python:3.15-slim"]]
    Registry.tags[base] = f"sha256:{sha256(manifest + b' ').hexdigest()}"
    Registry.blobs[Registry.tags[base]] = kind, manifest + b" "
    site.run(f"{upgrade} --plan", exit_code=2)
    assert "Building image swarm-certificates" in site.run(upgrade)
    check_served_by(good)

    # The first Traefik is healthy on a wrong port. The second can't read its settings.
    for patch, cause in (("s/:443/:444/", f"https://{DOMAIN}"), ("s/^ping:/[/", "traefik_traefik")):
        release_traefik(patch)
        said = site.run(upgrade, exit_code=1)
        assert cause in said
        assert "its earlier release runs again. Look" in said
        check_served_by(good)

    for node in site.nodes.values():
        node.shell(f"sed -i /{DOCKER_HUB}/d /etc/hosts")
    assert "can't be reached" in site.run(upgrade, exit_code=1)
    check_served_by(good)


@pytest.mark.parametrize(
    ("domain", "setting", "error"),
    [
        ("*.*.example.com", "", "full domain name"),
        ("a.example.com/a//b", "", "path"),
        ("10.77.0.1", "", "IP address"),
        ("a`b.example.com", "", "full domain name"),
        ("a.example.com", "network_mode: host", "host"),
        ("a.example.com", "deploy: {mode: replicated-job}", "job"),
        (DOMAIN, "", "because shop_web has it"),
    ],
)
def test_wrong_domain_changes_nothing(site: SshSite, domain: str, setting: str, error: str) -> None:
    assert error in refuse_stack(site, domain, setting).replace(domain, "")


def test_domain_that_leads_elsewhere_fails_with_the_reason(site: SshSite) -> None:
    site.others["outside"].shell(f"echo {site.laptop.address} typo.example.com >>/etc/hosts")
    write_stack(site, "typo.example.com")
    error = site.run(f"{DEPLOY} --wait-timeout 60s typo", exit_code=1)
    assert "The authority says" in error
    assert "connection refused" in error
    assert site.run("swarmctl stack services typo").count("1/1") == 2
