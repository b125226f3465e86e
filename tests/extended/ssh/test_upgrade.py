"""`cluster upgrade` stops at a version that doesn't start, and a good version repairs that."""

import re

import pytest

from tests.support.ssh.faults import SWARMD, find_processes, stop_swarmd
from tests.support.ssh.releases import CRASH, NEXT
from tests.support.ssh.site import SshSite, start_site
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1200)

BROKEN, GOOD = f"{NEXT}+broken", f"{NEXT}+good"
UPGRADE = "swarmctl cluster upgrade --password-file <(echo correct horse battery)"


def list_stopped(site: SshSite) -> list[str]:
    return [name for name, node in site.nodes.items() if not find_processes(node, SWARMD)]


def test_broken_version_stops_one_locked_follower() -> None:
    with start_site("n1", "n2", "n3", "n4") as site:
        site.run("swarmctl init --autolock ssh://root@n{1,2,3,4}")
        site.run("swarmctl swarm unlock-key -q >key")
        leader = site.find_leader()
        first, second = sorted({"n1", "n2", "n3"} - {leader})
        stop_swarmd(site["n4"])

        site.install_swarmctl(BROKEN, is_broken=True)
        assert "unlock key" in site.run(UPGRADE, exit_code=1)
        for _ in range(2):
            assert CRASH in site.run(f"{UPGRADE} <key", exit_code=1)
            assert list_stopped(site) == [first, "n4"]

        site.install_swarmctl(GOOD)
        said = site.run(f"{UPGRADE} <key", exit_code=1)
        assert re.findall(r"^(n\d) .* ready$", said, re.MULTILINE) == [first, second, leader]
        assert "Skipped n4" in said

        site.run(f"{UPGRADE} ssh://root@n4 <key")
        assert set(site.list_nodes("EngineVersion").values()) == {GOOD}
        for node in site.nodes.values():
            assert len(node.shell("ls /opt/swarm-builds").split()) == 2

        site.nodes.pop("n4").cut_power()
        until(lambda: site.list_nodes("Status")["n4"] == "Down")
        assert "Skipped n4" in site.run(UPGRADE, exit_code=1)


def test_only_manager_is_repaired_without_a_quorum() -> None:
    with start_site("n1") as site:
        n1 = site["n1"]
        site.run("swarmctl init ssh://root@n1")
        site.run("swarmctl service create -q --name web -p 8080:8000 swarm/demo")
        page, daemon = site.run("curl -fsS n1:8080"), find_processes(n1, SWARMD)

        site.install_swarmctl(BROKEN, is_broken=True)
        n1.shell("sed -i s/^find-links/#find-links/ /etc/pip.conf")
        assert "No node was restarted" in site.run(UPGRADE, exit_code=1)
        assert find_processes(n1, SWARMD) == daemon
        n1.shell("sed -i s/^#// /etc/pip.conf")

        said = site.run(UPGRADE, exit_code=1)
        assert CRASH in said
        assert "swarmctl cluster upgrade ssh://root@n1" in said

        site.install_swarmctl(GOOD)
        site.run(f"{UPGRADE} ssh://root@n1")
        assert site.list_nodes("EngineVersion") == {"n1": GOOD}
        assert site.run("curl -fsS n1:8080") == page
