"""No request fails while `cluster upgrade` replaces 0.5.0's own wheel with this version."""

from __future__ import annotations

import subprocess
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarm.worker.drivers.oci.cgroup import remove_group
from tests.support.https.site import DOMAIN
from tests.support.linux.machines import Machine
from tests.support.ssh.faults import find_processes, pausing, start_docker, start_swarmd
from tests.support.ssh.site import SshSite
from tests.support.upgrades.shop import (
    ADD_TARGET,
    DEPLOY,
    HASH,
    LOGIN,
    NEW,
    PROTECTED,
    SECOND_SHOP,
    UPGRADE,
    await_passwords,
    await_standby,
    check_daemon_logs,
    count_orders,
    list_certificates,
    list_images,
    order,
    prepare_site,
    take_over,
)
from tests.support.upgrades.visitors import visiting
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(3000)

OLD = "0.5.0"
MANAGERS = ["n1", "n2", "n3"]
# This has each way to a password that 0.5.0's guides show. The wiki's folder follows the laptop's.
SITE = f"""
services:
  web:
    x-domains: ["{DOMAIN}:8000"]
  admin:
    {SECOND_SHOP}
    x-domains:
      - {{name: admin.{DOMAIN}, port: 8000, passwords: {{anna: secret}}}}
      - {{name: www.{DOMAIN}, port: 8000, middlewares: [staff]}}
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.middlewares.staff.basicauth.users=anna:{HASH}
        - traefik.http.services.staff.loadbalancer.server.port=8000
  wiki:
    build: app
    networks: [traefik-public]
    volumes: [./pages:/pages]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.http.middlewares.wiki.basicauth.users=anna:{HASH}
        - traefik.http.routers.wiki.rule=Host(`wiki.{DOMAIN}`)
        - traefik.http.routers.wiki.middlewares=wiki
        - traefik.http.routers.wiki.tls=true
        - traefik.http.routers.health.rule=Host(`{DOMAIN}`) && PathPrefix(`/health`)
        - traefik.http.routers.health.middlewares=wiki
        - traefik.http.services.wiki.loadbalancer.server.port=8000
networks:
  traefik-public: {{external: true}}
"""
OPEN_SHOP = f"""
mkdir shop/pages
echo welcome >shop/pages/home
echo imprint >shop/pages/about
swarmctl addon enable https --yes
({DEPLOY})
swarmctl exec -u 0 shop_wiki.1 sh -c 'echo draft >/pages/draft; echo edited >/pages/about'
{ADD_TARGET}
"""
LOGGING = ("shop_db", "shop_migrate", "shop_web", "shop_wiki")
EDIT = """
sed -i 's/^TITLE = .*/TITLE = "Second"/' shop/app/web.py
echo hello >shop/pages/home
"""
PAGES = ["welcome", "edited", "draft"]


def open_shop(site: SshSite) -> str:
    """Deploy the shop, and take an order before and after a backup. Return the backup's id."""
    site.run(OPEN_SHOP)
    site.run(f"curl -fsS -u {LOGIN} {' '.join(PROTECTED)}")
    order(site)
    site.run("swarmctl backup create shop")
    order(site)
    return site.run("swarmctl backup ls -q shop").strip()


def read_logs(site: SshSite) -> set[str]:
    """Return the lines of the shop's services, with their times."""
    lines = set[str]()
    for name in LOGGING:
        read = site.command(f"swarmctl service logs --raw --timestamps {name} 2>&1")
        lines.update(found := subprocess.check_output(read, text=True).splitlines())
        assert found, name
    return lines


def read_pages(site: SshSite) -> list[str]:
    return site.run("swarmctl exec shop_wiki.1 cat /pages/home /pages/about /pages/draft").split()


@contextmanager
def changing_nothing(site: SshSite, names: Sequence[str]) -> Generator[None]:
    """Visit these nodes during the block. The shop must keep its containers and all its data."""

    def describe() -> object:
        processes = [find_processes(site[name], "bin/postgres -c|web.py$") for name in names]
        assert any(processes)
        return processes, list_images(site), list_certificates(site), read_pages(site)

    before, lines, sold = describe(), read_logs(site), count_orders(site)
    with visiting(site, names) as record:
        yield
        assert describe() == before
        assert not lines - read_logs(site)
    assert count_orders(site) == sold + record.orders > sold


def cut_off_worker(site: SshSite) -> None:
    site.nodes.pop("n4").cut_power()
    until(lambda: site.list_nodes("Status")["n4"] == "Down")
    await_passwords(site, PROTECTED)


def look_with_old_swarmctl(manager: Machine) -> None:
    """The answers of upgraded nodes must not crash the old client."""
    assert OLD in manager.shell("swarmctl --version")
    for command in ("node ls", "stack ps shop", "volume ls", "backup ls shop"):
        manager.shell(f"swarmctl {command}")
    # This command ends with 1 after its table, because the worker is down.
    assert "measured: n4 (it is down)." in manager.shell("swarmctl system df -v 2>&1 || :")


def interrupt_upgrade(site: SshSite) -> None:
    """Press Ctrl-C while the first follower switches. It finishes by itself."""
    first = min(set(MANAGERS) - {site.find_leader()})
    # install.sh compares files only when it switches.
    with pausing(site[first], "cmp") as is_paused, site.running(UPGRADE) as job:
        job.await_step(is_paused, f"{first} switches")
    expected = dict.fromkeys([*MANAGERS, "n4"], OLD) | {first: NEW}
    until(lambda: site.list_nodes("EngineVersion") == expected)
    until(lambda: site.list_nodes("Status")[first] == "Ready")
    look_with_old_swarmctl(site[max(set(MANAGERS) - {first})])


def return_worker(site: SshSite) -> None:
    """The worker still has the old version. It must run a task for the new managers."""
    start_swarmd(site.reboot("n4"))
    site.await_ready_nodes()
    assert site.list_nodes("EngineVersion")["n4"] == OLD
    site.run("swarmctl service create -q --name late --constraint node.hostname==n4 swarm/demo")
    await_passwords(site, PROTECTED)


def finish_upgrade(site: SshSite) -> None:
    assert f"All nodes run {NEW}." in site.run(UPGRADE)
    assert set(site.list_nodes("EngineVersion").values()) == {NEW}
    site.run(f"{UPGRADE} --plan")


def deploy_edit(site: SshSite) -> None:
    """Deploy new code and a new page. The files that the wiki has written must stay."""
    site.run(EDIT + DEPLOY)
    site.run("swarmctl stack promote shop")
    assert "Second" in site.run(f"curl -fsS https://{DOMAIN}/")
    assert read_pages(site) == ["hello", *PAGES[1:]]
    await_passwords(site, PROTECTED)


def roll_back_with_data(site: SshSite, sold: int) -> None:
    order(site)
    site.run("swarmctl stack rollback --with-data --force shop")
    assert "The shop" in site.run(f"curl -fsS https://{DOMAIN}/")
    assert (count_orders(site), read_pages(site)) == (sold, PAGES)
    await_passwords(site, PROTECTED)


def restore(site: SshSite, backup: str) -> None:
    site.run(f"swarmctl backup restore --force shop {backup}")
    assert count_orders(site) == 1
    await_passwords(site, PROTECTED)


def reboot_with_docker(site: SshSite, name: str) -> None:
    containers = site[name].shell("docker ps -q --no-trunc").split()
    node = site.reboot(name)
    # A real reboot would remove Docker's cgroups too.
    for container in containers:
        remove_group(f"/docker/{container}")
    start_docker(node)
    start_swarmd(node)


def test_interrupted_upgrade_with_a_worker_down(tmp_path: Path) -> None:
    with prepare_site(tmp_path, OLD, [*MANAGERS, "n4"], SITE) as site:
        site.run("swarmctl init ssh://root@n1 ssh://root@n2 ssh://anna@n3")
        backup = open_shop(site)
        await_standby(site)
        # The worker joins last, so it has neither the data nor the standby.
        site.run("swarmctl node add ssh://root@n4")
        await_passwords(site, PROTECTED)
        cut_off_worker(site)
        lines = read_logs(site)

        site.install_swarmctl(NEW)
        with changing_nothing(site, MANAGERS):
            interrupt_upgrade(site)
            assert "Skipped n4" in site.run(UPGRADE, exit_code=1)
            return_worker(site)
        with changing_nothing(site, list(site.nodes)):
            finish_upgrade(site)

        with visiting(site, MANAGERS, may_fail=True):
            sold = count_orders(site)
            deploy_edit(site)
            roll_back_with_data(site, sold)
            assert not lines - read_logs(site)
            check_daemon_logs(site)
            await_standby(site)
            take_over(site)
            assert (count_orders(site), read_pages(site)) == (sold, PAGES)
            restore(site, backup)
        check_daemon_logs(site)


def test_only_node_on_docker_upgrades_and_reboots(tmp_path: Path) -> None:
    with prepare_site(tmp_path, OLD, ["n1"], SITE) as site:
        start_docker(site["n1"])
        site.run("swarmctl init ssh://root@n1")
        backup = open_shop(site)
        assert "shop_db" in site["n1"].shell("docker ps")
        site.run("swarmctl swarm update --failover 5m")
        lines = read_logs(site)

        site.install_swarmctl(NEW)
        with changing_nothing(site, ["n1"]):
            finish_upgrade(site)
        assert "Failover: 5m" in site.run("swarmctl info")

        with visiting(site, ["n1"], may_fail=True):
            sold = count_orders(site)
            check_daemon_logs(site)
            reboot_with_docker(site, "n1")
            site.run(f"curl -fsS https://{DOMAIN}/")
            await_passwords(site, PROTECTED)
            assert (count_orders(site), read_pages(site)) == (sold, PAGES)
            deploy_edit(site)
            assert not lines - read_logs(site)
            restore(site, backup)
        check_daemon_logs(site)
        # Docker's cgroups belong to the real machine, so no container may stay.
        site.run("swarmctl stack rm shop traefik")
        until(lambda: not site["n1"].shell("docker ps -q"))
