"""The guide's steps take a cluster that 0.4.0's own wheel has built to this version."""

from __future__ import annotations

import re
import shutil
import subprocess
import threading
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

import pytest

from swarm.version import VERSION
from tests.support.https.site import DOMAIN
from tests.support.images.debian import write_postgres_image, write_shop_images
from tests.support.images.registry import publish
from tests.support.loopback.shop import copy_shop
from tests.support.networks.lab import Node
from tests.support.ssh.faults import find_processes, stop_swarmd
from tests.support.ssh.internet import serve_internet
from tests.support.ssh.site import LOG, SshSite, start_site
from tests.support.volumes.s3 import PASSWORD, S3
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(3000)

NEW = VERSION.partition("+")[0]
UPGRADE = "swarmctl cluster upgrade --password-file password"
INSTALL = "/root/deploy/install.sh --wheel /root/*.whl"
PACK_RELEASE = """
from swarm.client.machines.software import pack_release
open("release.tgz", "wb").write(pack_release())
"""
DEPLOY = "cd shop; swarmctl stack deploy -c compose.yaml -c site.yaml shop"
DOMAINS = [f"{name}.{DOMAIN}" for name in ("www", "admin", "wiki")]
# Each of these requests needs the password. The web server would answer /health without it.
PROTECTED = [f"https://{name}/health" for name in (DOMAIN, *DOMAINS)]
LOGIN = "anna:secret"
HASH = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
SECOND_SHOP = "<<: {build: app, secrets: [db_password], environment: [PGHOST=db, PGUSER=shop]}"
# This has the three ways to a password that 0.4.0 knew: for a path, for a domain, and by hand.
OLD_SITE = f"""
services:
  web:
    ports: !reset []
    x-domains: ["{DOMAIN}:8000", "www.{DOMAIN}:8000"]
    volumes: [./settings:/settings]
    labels:
      - traefik.http.middlewares.shop_auth.basicauth.users=anna:{HASH}
      - traefik.http.routers.shop_health.rule=Host(`{DOMAIN}`) && PathPrefix(`/health`)
      - traefik.http.routers.shop_health.middlewares=shop_auth
  admin:
    {SECOND_SHOP}
    x-domains: ["admin.{DOMAIN}:8000"]
    labels:
      - traefik.http.middlewares.shop_admin.basicauth.users=anna:{HASH}
      - traefik.http.routers.shop_admin-8000.middlewares=shop_admin
  wiki:
    build: app
    networks: [traefik-public]
    labels:
      - traefik.http.middlewares.shop_wiki.basicauth.users=anna:{HASH}
      - traefik.http.routers.shop_wiki.middlewares=shop_wiki
    deploy:
      labels:
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.http.routers.shop_wiki.rule=Host(`wiki.{DOMAIN}`)
        - traefik.http.routers.shop_wiki.tls=true
        - traefik.http.services.shop_wiki.loadbalancer.server.port=8000
networks:
  traefik-public: {{external: true}}
"""
NEW_SITE = f"""
services:
  web:
    ports: !reset []
    x-domains: ["{DOMAIN}:8000"]
    volumes: ["./settings:/settings:ro"]
    deploy: {{labels: {{swarm.canary: "0"}}}}
  admin:
    {SECOND_SHOP}
    x-domains: [{{name: admin.{DOMAIN}, port: 8000, passwords: {{anna: secret}}}}]
"""
OPEN_SHOP = f"""
mkdir shop/settings
echo welcome >shop/settings/motd
ssh-keygen -q -t ed25519 -N '' -f shop/settings/key
swarmctl init ssh://root@n1 ssh://root@n2 ssh://anna@n3
swarmctl addon enable https --yes
({DEPLOY})
echo {PASSWORD} >password
swarmctl backup target add --password-file password --env-file keys.env offsite %s
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SshSite]:
    """Yield three machines on which 0.4.0 runs the shop with HTTPS and backups."""
    (tmp_path / "s3").mkdir()
    with (
        start_site("n1", "n2", "n3", version="0.4.0", others=["outside", "bucket"]) as site,
        serve_internet(site, tmp_path),
        S3(Node.on_machine(site.others["bucket"]), tmp_path / "s3") as s3,
    ):
        laptop = site.laptop
        for machine, node in product((site.others["outside"], laptop), site.nodes.values()):
            machine.shell(f"echo {node.address} {' '.join(DOMAINS)} >>/etc/hosts")
        for archive in write_shop_images(tmp_path):
            publish(tmp_path / "hub", archive, "library/")
        (copy_shop(laptop.path("/home/anna/shop")) / "site.yaml").write_text(OLD_SITE)
        laptop.path("/home/anna/keys.env").write_text(s3.format_keys("swarm"))
        laptop.shell("chown -R anna /home/anna")
        site.run(OPEN_SHOP % s3.location)
        yield site


def visit(site: SshSite, url: str, options: str = "") -> list[str]:
    """Return each node's status for a request, or 000 if it has no answer."""
    curl = f"curl -s --retry 0 -m 2 -o /dev/null -w '%{{http_code}} ' {options} {url}"
    script = "".join(f"{curl} --connect-to ::{n.address}: || :;" for n in site.nodes.values())
    return subprocess.check_output(site.command(script), text=True).split()


def await_passwords(site: SshSite, urls: list[str]) -> None:
    def is_protected(url: str) -> bool:
        return set(visit(site, url)) == {"401"} and set(visit(site, url, f"-u {LOGIN}")) == {"200"}

    until(lambda: all(map(is_protected, urls)), saying="the pages ask for their password")


@contextmanager
def watching_passwords(site: SshSite) -> Generator[None]:
    """Ask for the protected pages without a password during the block. Print the shop's outage."""
    leaks, failed_at, over = set[str](), list[float](), threading.Event()

    def watch() -> None:
        while not over.wait(0.5):
            leaks.update(url for url in PROTECTED if "200" in visit(site, url))
            if set(visit(site, f"https://{DOMAIN}/")) != {"200"}:
                failed_at.append(time.monotonic())

    (watcher := threading.Thread(target=watch)).start()
    try:
        yield
    finally:
        over.set()
        watcher.join()
    print("Requests failed after these seconds:", [round(at - failed_at[0]) for at in failed_at])
    assert not leaks


def order(site: SshSite) -> None:
    site.run(f"curl -fsS -X POST https://{DOMAIN}/order/1")


def count_orders(site: SshSite) -> int:
    return sum(map(int, re.findall(r"(\d+) sold", site.run(f"curl -fsS https://{DOMAIN}/"))))


def list_images(site: SshSite) -> set[str]:
    running = "--no-trunc --filter desired-state=running --format '{{.Image}}'"
    return set(site.run(f"swarmctl stack ps {running} shop").split())


def list_certificates(site: SshSite) -> list[str]:
    read = "curl -sS -o /dev/null -w '%{certs}' https://$name/ | grep -m1 'Serial Number'"
    return site.run(f"for name in {DOMAIN} {' '.join(DOMAINS)}; do {read}; done").splitlines()


def read_files(site: SshSite) -> str:
    return site.run("swarmctl exec -u 0 shop_web.1 cat /settings/motd /settings/key")


def find_database(site: SshSite) -> dict[str, list[str]]:
    """Map the name of the database's machine to its processes."""
    found = {name: find_processes(node, "bin/postgres -c") for name, node in site.nodes.items()}
    return {name: processes for name, processes in found.items() if processes}


def test_upgrade_from_0_4_loses_nothing(site: SshSite, tmp_path: Path) -> None:
    await_passwords(site, PROTECTED)
    order(site)
    site.run("swarmctl backup create")
    order(site)
    until(lambda: " s old" in site.run("swarmctl volume ls"), saying="the standby has a copy")
    before = list_images(site), list_certificates(site), read_files(site), find_database(site)
    assert "welcome" in before[2]
    assert "PRIVATE KEY" in before[2]
    write_postgres_image(tmp_path / "newer.image", "postgres:17", "psql")
    publish(tmp_path / "hub", tmp_path / "newer.image", "library/")

    site.install_swarmctl(NEW)
    assert "stop swarmd on all" in site.run(UPGRADE, exit_code=1)
    site.run(f"/opt/swarmctl/bin/python -c '{PACK_RELEASE}'")
    for node in site.nodes.values():
        shutil.copy(site.laptop.path("/home/anna/release.tgz"), node.path("/root"))
        node.shell(f"cd /root; tar -xzf release.tgz; {INSTALL} --prepare")
    with watching_passwords(site):
        for node in site.nodes.values():
            stop_swarmd(node)
        for node in site.nodes.values():
            node.shell(INSTALL)
        site.await_ready_nodes()
        await_passwords(site, PROTECTED)
        site.run(UPGRADE)
    assert set(site.list_nodes("EngineVersion").values()) == {NEW}
    await_passwords(site, PROTECTED)
    after = list_images(site), list_certificates(site), read_files(site), find_database(site)
    assert after == before
    assert count_orders(site) == 2
    assert f"admin.{DOMAIN}" in site.run("swarmctl explain stack shop")
    site.run(UPGRADE)

    # The old file is refused, because it would lose its passwords.
    site.run(DEPLOY, exit_code=1)
    site.laptop.path("/home/anna/shop/site.yaml").write_text(NEW_SITE)
    site.run(DEPLOY)
    await_passwords(site, [f"https://admin.{DOMAIN}/health"])
    assert find_database(site) == before[3]
    # The new file has dropped the name www and the router of /health, and a rollback keeps that.
    site.run("swarmctl stack rollback --to 1 shop")
    await_passwords(site, [f"https://{name}.{DOMAIN}/health" for name in ("admin", "wiki")])
    assert set(visit(site, f"https://www.{DOMAIN}/")) == {"404"}
    assert (list_images(site), read_files(site)) == (before[0], before[2])
    for node in site.nodes.values():
        assert "Traceback" not in node.path(LOG).read_text()

    # The standby and the backup are those that 0.4.0 has made.
    (victim,) = find_database(site)
    site.nodes.pop(victim).cut_power()
    explain = "swarmctl explain cluster || :"
    until(lambda: "swarmctl volume move shop" in site.run(explain), saying="the data waits")
    site.run("swarmctl volume move --force shop")
    until(lambda: set(visit(site, f"https://{DOMAIN}/")) == {"200"}, 300, "the standby serves")
    assert count_orders(site) == 2
    site.run("swarmctl backup restore --force shop")
    assert count_orders(site) == 1
