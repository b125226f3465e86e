"""The guide's steps take a cluster that 0.4.0's own wheel has built to this version."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.https.site import DOMAIN
from tests.support.images.debian import write_postgres_image
from tests.support.images.registry import publish
from tests.support.ssh.faults import stop_swarmd
from tests.support.ssh.site import SshSite
from tests.support.upgrades.shop import (
    ADD_TARGET,
    DEPLOY,
    HASH,
    NEW,
    PROTECTED,
    SECOND_SHOP,
    UPGRADE,
    await_passwords,
    await_standby,
    check_daemon_logs,
    count_orders,
    find_database,
    list_certificates,
    list_images,
    order,
    prepare_site,
    take_over,
    visit,
)

pytestmark = pytest.mark.timeout(3000)

INSTALL = "/root/deploy/install.sh --wheel /root/*.whl"
PACK_RELEASE = """
from swarm.client.machines.software import pack_release
open("release.tgz", "wb").write(pack_release())
"""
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
{ADD_TARGET}
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SshSite]:
    """Yield three machines on which 0.4.0 runs the shop with HTTPS and backups."""
    with prepare_site(tmp_path, "0.4.0", ["n1", "n2", "n3"], OLD_SITE) as site:
        site.run(OPEN_SHOP)
        yield site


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


def read_files(site: SshSite) -> str:
    return site.run("swarmctl exec -u 0 shop_web.1 cat /settings/motd /settings/key")


def test_upgrade_from_0_4_loses_nothing(site: SshSite, tmp_path: Path) -> None:
    await_passwords(site, PROTECTED)
    order(site)
    site.run("swarmctl backup create")
    order(site)
    await_standby(site)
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
    check_daemon_logs(site)

    # The standby and the backup are those that 0.4.0 has made.
    take_over(site)
    assert count_orders(site) == 2
    site.run("swarmctl backup restore --force shop")
    assert count_orders(site) == 1
