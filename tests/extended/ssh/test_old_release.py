"""A shop stays open while `cluster upgrade` takes its cluster to the next release."""

from collections.abc import Generator
from contextlib import contextmanager

import pytest

from tests.support.images.debian import write_shop_images
from tests.support.linux.namespaces import enter_network
from tests.support.loopback.shop import copy_shop, count_sold, read_title, send_customers
from tests.support.ssh.faults import find_processes, pausing, start_swarmd, stop_swarmd
from tests.support.ssh.releases import NEXT, OLD
from tests.support.ssh.site import LOG, SshSite, start_site
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1800)

MANAGERS = ("n1", "n2", "n3")
UPGRADE = "swarmctl cluster upgrade --password-file shop/password"
HALF_UPGRADED = "New features are off"
AS_DEPLOYER = "SWARM_TOKEN=$(cat deployer) swarmctl"
DEPLOY = "stack deploy -q -c compose.yaml -c compose.ci.yaml -c test.yaml --detach=false shop"
# The database runs on the node that is upgraded first.
OVERRIDES = """\
services:
  db: {deploy: {placement: {constraints: [node.hostname == n2]}}}
  web: {deploy: {replicas: 4}}
"""
OPEN_SHOP = f"""
cd /root/shop
for image in /root/*.image; do swarmctl image load -i $image; rm $image; done
swarmctl secret create shop_db_password db_password.txt
echo correct horse battery >password
swarmctl user create shop-ci --role deployer --stack shop --publish 8091 >deployer
{AS_DEPLOYER} {DEPLOY}
curl -fsS --retry 9 --retry-all-errors -X POST http://n1:8091/order/1
"""


def open_shop(site: SshSite) -> None:
    """Create the cluster, deploy the shop, and take one order."""
    site.run("swarmctl init ssh://root@n1 ssh://root@n2 ssh://anna@n3 ssh://root@n4")
    n1 = site["n1"]
    write_shop_images(n1.path("/root"))
    (copy_shop(n1.path("/root/shop")) / "test.yaml").write_text(OVERRIDES)
    n1.shell(OPEN_SHOP)
    site.run("scp -qr root@n1:shop shop")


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


def check_refusal_and_plan(site: SshSite) -> None:
    site.run("swarmctl node update --label-rm swarm.ssh n4")
    assert "no working SSH address" in site.run(UPGRADE, exit_code=1)
    assert site.run(f"{UPGRADE} --plan ssh://root@n4", exit_code=2).count(f"{OLD} -> {NEXT}") == 4
    for node in site.nodes.values():
        assert len(node.shell("ls /opt/swarm-builds").split()) == 1


def upgrade_halfway(site: SshSite) -> None:
    """Press Ctrl-C while the first follower switches. It finishes by itself."""
    first = min(set(MANAGERS) - {site.find_leader()})
    # install.sh compares files only when it switches.
    with pausing(site[first], "cmp") as is_paused, site.running(f"{UPGRADE} ssh://root@n4") as job:
        job.await_step(is_paused, f"{first} switches")
    expected = dict.fromkeys(site.nodes, OLD) | {first: NEXT}
    until(lambda: site.list_nodes("EngineVersion") == expected)
    site.await_ready_nodes()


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


def deploy_and_roll_back(site: SshSite, title: str) -> None:
    """Build and release a new title with the deployer's token, and return to the first one."""
    edit = f"""sed -i 's/^TITLE = .*/TITLE = "{title}"/' app/web.py"""
    for command, expected in ((DEPLOY, title), ("stack rollback -q --to 1 shop", "The shop")):
        site.run(f"cd shop; {edit}; {AS_DEPLOYER} {command}")
        assert {read_title(node.address) for node in site.nodes.values()} == {expected}


def is_half_upgraded(site: SshSite) -> bool:
    """Ask the leader, because a manager with the old version knows no higher feature level."""
    return HALF_UPGRADED in site[site.find_leader()].shell("swarmctl explain cluster")


def restore_old_backup(site: SshSite) -> None:
    """Restore the backup that the first run of the upgrade has saved, with the new version."""
    site.run("scp -q shop/password $(ls .swarm/backups/* | head -1) root@n4:")
    for name in MANAGERS:
        site[name].cut_power()
    restore = "swarmctl cluster restore --password-file password *.backup"
    site["n4"].shell(f"cd /root; swarmctl swarm leave --force; {restore}")
    assert "shop_web" in site.run(f"cd shop; SWARM_HOST=n4 {AS_DEPLOYER} stack services shop")


def test_shop_stays_open_during_an_interrupted_upgrade() -> None:
    with start_site(*MANAGERS, "n4", version=OLD) as site, enter_network(site.laptop.init):
        open_shop(site)
        site.install_swarmctl(NEXT)
        check_refusal_and_plan(site)
        with serving_customers(site):
            with keeping_containers(site):
                upgrade_halfway(site)
                # Only this leader could raise the feature level too early.
                change_leader(site, NEXT)
            deploy_and_roll_back(site, "Halfway")
            assert is_half_upgraded(site)
            with keeping_containers(site):
                site.run(UPGRADE)
            assert set(site.list_nodes("EngineVersion").values()) == {NEXT}
            until(lambda: not is_half_upgraded(site))
        assert site.run("swarmctl context ls").count("ssh://") == len(MANAGERS)
        for node in site.nodes.values():
            assert "Traceback" not in node.path(LOG).read_text()
        restore_old_backup(site)
