"""A cluster of the previous release keeps its shop open while `cluster upgrade` replaces it."""

import re
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from tests.support.images.debian import write_debian_image, write_postgres_image
from tests.support.linux.machines import Machine
from tests.support.linux.namespaces import enter_network
from tests.support.loopback.shop import count_sold, read_title, send_customers
from tests.support.ssh.faults import dropping, find_processes, pausing, start_swarmd, stop_swarmd
from tests.support.ssh.releases import NEXT, OLD
from tests.support.ssh.site import LOG, SshSite, start_site
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1800)

MANAGERS = ("n1", "n2", "n3")
UPGRADE = "swarmctl cluster upgrade --password-file shop/password"
ADDRESSES = "ssh://root@n1 ssh://root@n2 ssh://anna@n3 ssh://root@n4"
NEW_FEATURE = "swarmctl backup-target update --keep last=9 offsite"
OLD_SHOP = f"/root/swarm_cluster-{OLD}/examples/shop"
AS_DEPLOYER = "SWARM_TOKEN=$(cat deployer) swarmctl"
DEPLOY = "stack deploy -q -c compose.yaml -c compose.ci.yaml -c test.yaml --detach=false shop"
# The database runs on the node that is upgraded first.
OVERRIDES = """\
services:
  db: {deploy: {placement: {constraints: [node.hostname == n2]}}}
  web:
    deploy: {replicas: 4}
    # The old shop gives a server only five seconds to start, which a busy machine can exceed.
    healthcheck: {start_period: 5m, start_interval: 1s}
  report: {deploy: {labels: {swarm.schedule: "*/15 * * * * *"}}}
"""
OPEN_SHOP = f"""
cd {OLD_SHOP}
for image in /root/*.image; do swarmctl image load -i $image; rm $image; done
swarmctl secret create shop_db_password db_password.txt
echo correct horse battery >password
swarmctl backup-target add --password-file password offsite node:n4
swarmctl user create shop-ci --role deployer --stack shop --publish 8091 >deployer
{AS_DEPLOYER} {DEPLOY}
curl -fsS --retry 9 --retry-all-errors -X POST http://n1:8091/order/1
swarmctl volume backup shop_data
swarmctl cluster backup --passphrase-file password old.backup
"""


def open_shop(site: SshSite) -> None:
    """Deploy the shop with the old swarmctl, take one order, and back up everything."""
    n1 = site["n1"]
    write_postgres_image(n1.path("/root/postgres.image"), "postgres:17")
    write_debian_image(n1.path("/root/debian.image"), "debian:13-slim")
    n1.path(f"{OLD_SHOP}/test.yaml").write_text(OVERRIDES)
    n1.shell(OPEN_SHOP)
    site.run(f"scp -qr root@n1:{OLD_SHOP} shop; scp -qr shop root@n4:")


@contextmanager
def keeping_containers(site: SshSite, pattern: str = "bin/postgres -c|web.py") -> Generator[None]:
    """Check that the same processes run on each machine before and after the block."""

    def list_processes() -> dict[str, list[str]]:
        return {name: find_processes(node, pattern) for name, node in site.nodes.items()}

    before = list_processes()
    assert any(before.values())
    yield
    until(lambda: list_processes() == before, saying=f"the processes are still {before}")


@contextmanager
def serving_customers(site: SshSite) -> Generator[None]:
    """Place orders on all nodes. No request may fail, and the database must keep running."""
    addresses = [node.address for node in site.nodes.values()]
    sold = count_sold(addresses[0])
    with send_customers(addresses) as visits, keeping_containers(site, "bin/postgres -c"):
        yield
    print(f"The customers have placed {len(visits.orders)} orders.")
    assert not visits.failures
    assert count_sold(addresses[0]) == sold + len(visits.orders) > sold


def check_refusals(site: SshSite) -> None:
    assert "no working SSH address" in site.run(UPGRADE, exit_code=1)
    with dropping(site["n4"], "tcp dport 2382"):
        assert "TCP port 2382 of n4" in site.run(f"{UPGRADE} {ADDRESSES}", exit_code=1)
    assert site.run(f"{UPGRADE} --plan {ADDRESSES}", exit_code=2).count(f"{OLD} -> {NEXT}") == 4
    assert not any(node.path("/opt/swarm-builds").exists() for node in site.nodes.values())


def upgrade_halfway(site: SshSite) -> Machine:
    """Press Ctrl-C while the first follower switches. It finishes by itself, and is returned."""
    first = min(set(MANAGERS) - {site.find_leader()})
    # install.sh compares files only when it switches.
    with pausing(site[first], "cmp") as is_paused, site.running(f"{UPGRADE} {ADDRESSES}") as job:
        job.await_step(is_paused, f"{first} switches")
    expected = dict.fromkeys(site.nodes, OLD) | {first: NEXT}
    until(lambda: site.list_nodes("EngineVersion") == expected)
    site.await_ready_nodes()
    return site[first]


def change_leader(site: SshSite, version: str) -> None:
    """Make another manager the leader, which runs this version."""
    leader, versions = site.find_leader(), site.list_nodes("EngineVersion")
    followers = [name for name in MANAGERS if name != leader]
    successor, other = sorted(followers, key=lambda name: versions[name] != version)
    # The other follower misses a change, so it can't win the election.
    stop_swarmd(site[other])
    site[leader].shell(f"swarmctl node update --label-add successor={successor} {leader}")
    stop_swarmd(site[leader])
    start_swarmd(site[other])
    assert versions[site.find_leader()] == version
    start_swarmd(site[leader])
    site.await_ready_nodes()


def deploy_and_roll_back(site: SshSite, title: str, shell: str = "sh") -> None:
    """Build and release a new title with the deployer's token, and return to the first one."""
    edit = f"""sed -i 's/^TITLE = .*/TITLE = "{title}"/' app/web.py"""
    for command, expected in ((DEPLOY, title), ("stack rollback -q --to 1 shop", "The shop")):
        site.run(f"{shell} -e <<'END'\ncd shop; {edit}; {AS_DEPLOYER} {command}\nEND")
        assert {read_title(node.address) for node in site.nodes.values()} == {expected}


def await_scheduled_report(site: SshSite) -> None:
    """Wait for a report that counts all orders so far."""
    sold = count_sold(site["n1"].address)

    def is_reported() -> bool:
        log = site.run("sleep 2; swarmctl service logs --raw shop_report")
        return any(int(count) >= sold for count in re.findall(r"(\d+) sold", log))

    until(is_reported)


def shut_down_and_start(site: SshSite, node: Machine) -> None:
    """Stop a node with its containers, and check that the shop returns with all orders."""
    sold = count_sold(node.address)
    stop_swarmd(node, "INT")
    assert not find_processes(node, "bin/postgres -c|web.py")
    start_swarmd(node)
    site.await_ready_nodes()
    replicas = "swarmctl service ls --format '{{.Name}}={{.Replicas}}'"
    until(lambda: {"shop_db=1/1", "shop_web=4/4"} <= set(site.run(replicas).split()))
    site.run("for n in 1 2 3 4; do curl -fsS --retry 6 --retry-all-errors n$n:8091 -o page; done")
    assert count_sold(node.address) == sold


def check_old_backups(site: SshSite) -> None:
    site.run("swarmctl volume restore --quiet --force shop_data")
    assert count_sold(site["n1"].address) == 1

    for name in MANAGERS:
        site[name].cut_power()
    site["n4"].shell("""cd /root/shop; swarmctl swarm leave --force
        swarmctl cluster restore --password-file password old.backup""")
    assert "shop_web" in site.run(f"cd shop; SWARM_HOST=n4 {AS_DEPLOYER} stack services shop")


def test_shop_stays_open_during_an_interrupted_upgrade() -> None:
    with start_site(*MANAGERS, "n4", system="old") as site, enter_network(site.laptop.init):
        site.create_old_cluster()
        open_shop(site)
        check_refusals(site)
        with serving_customers(site):
            with keeping_containers(site):
                upgraded = upgrade_halfway(site)
            # The new leader gets the old swarmctl of n4, and the old leader gets the new one.
            for version, shell in ((NEXT, "ssh root@n4 sh"), (OLD, "sh")):
                with keeping_containers(site):
                    change_leader(site, version)
                deploy_and_roll_back(site, f"Led by {version}", shell)
                await_scheduled_report(site)
                assert "needs the new version" in site.run(NEW_FEATURE, exit_code=1)
        shut_down_and_start(site, upgraded)
        with serving_customers(site):
            with keeping_containers(site):
                site.run(f"{UPGRADE}; {NEW_FEATURE}")
            assert set(site.list_nodes("EngineVersion").values()) == {NEXT}
            deploy_and_roll_back(site, "Upgraded")
            await_scheduled_report(site)
        for node in site.nodes.values():
            assert "Traceback" not in node.path(LOG).read_text()
        check_old_backups(site)
