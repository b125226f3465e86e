"""The add-on floating-ip keeps a site's address alive. `pytest -s` shows the gap of each fault."""

from __future__ import annotations

import itertools
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from tests.support.https.images import write_keepalived_base
from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.networks.lab import SWARMD, Lab, Node
from tests.support.networks.traffic import Target, send_traffic, wait_for_answer, wait_for_more
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.timeout(900)

ADDRESS = "10.77.0.100"
ENABLE, KEEPALIVED = "addon enable floating-ip", "floating-ip_keepalived"
NO_VRRP = "table ip wall { chain in { type filter hook input priority 0; ip protocol 112 drop; }; }"


def start_node(node: Node, runtime: str = "oci") -> None:
    node.start_swarmd(runtime, "env SWARMD_ALLOW=host-network")


def list_holders(lab: Lab) -> list[Node]:
    running = (node for node in lab.nodes if node.process.exists())
    return [node for node in running if node.run(f"ip -4 address show to {ADDRESS}")]


def wait_for_all(lab: Lab) -> Node:
    """Wait until every node can serve the address, and return its only holder."""
    for node in lab.nodes:
        node.open_client().close()
    lab.wait_for_nodes()
    for service in (KEEPALIVED, "traefik_traefik", "shop_web"):
        lab.wait_for_tasks(service, 3)
    until(lambda: len(list_holders(lab)) == 1, WAIT_S, "one node has the address")
    return list_holders(lab)[0]


@contextmanager
def survive(target: Target, fault: str, needed: int = 50) -> Generator[None]:
    """Send requests until `needed` of 50 succeed after the block, and print the longest gap."""

    def wait_for_success() -> None:
        wait_for_more(outcomes, 50)
        until(lambda: sum(not one.error for one in outcomes[-50:]) >= needed, WAIT_S, "it answers")

    with send_traffic([target], 10, timeout_s=1) as outcomes:
        wait_for_success()
        del outcomes[:-50]
        yield
        wait_for_success()
    answered = sorted(one.started_at + one.duration_s for one in outcomes if not one.error)
    gap_s = max(after - before for before, after in itertools.pairwise(answered))
    print(f"{fault}: {gap_s:.1f} s without an answer, {len(outcomes) - len(answered)} failures")


def enable_after_mistakes(site: HttpsSite) -> None:
    lab = site.lab

    def refuse(address: str) -> str:
        return lab.swarmctl(f"{ENABLE} ADDRESS={address} 2>&1; [ $? = 1 ]")

    assert "belongs to node n2" in refuse(lab.nodes[1].address)
    assert "already answers" in refuse(lab.outside.address)
    assert "in a subnet of nodes n1, n2, n3" in refuse("10.78.0.100")
    assert "Port 80 doesn't answer" in refuse(ADDRESS)
    assert not lab.client.services.list()

    site.deploy_traefik()
    site.deploy_application()
    for node in lab.nodes:
        node.run(f"nft '{NO_VRRP}'")
    assert "Let VRRP (IP protocol 112) through" in refuse(ADDRESS)
    for node in lab.nodes:
        node.run("nft delete table ip wall")
    tasks = lab.wait_for_tasks(KEEPALIVED, 3)
    assert "The address answers" in lab.swarmctl(ENABLE)
    assert lab.wait_for_tasks(KEEPALIVED, 3) == tasks


def test_address_survives_each_fault_of_its_holder() -> None:
    with start_site(workers=0, start_node=start_node) as site:
        lab, archive = site.lab, site.lab.outside.path("/run/debian.tar")
        write_keepalived_base(archive)
        lab.swarmctl(f"image load <{archive}")
        enable_after_mistakes(site)
        target = Target(Visitor(lab.outside.process, DOMAIN), ADDRESS, 443)

        holder = wait_for_all(lab)
        with survive(target, "power cut"):
            holder.machine.cut_power()
        [successor] = list_holders(lab)
        start_node(lab.reboot(holder))
        assert wait_for_all(lab) == successor

        with survive(target, "drain"):
            lab.swarmctl(f"node update --availability drain {successor.name}")
            until(lambda: successor not in list_holders(lab), WAIT_S, "the address leaves")
        lab.swarmctl(f"node update --availability active {successor.name}")

        holder = wait_for_all(lab)
        with survive(target, "kill -9 of keepalived and its script"):
            holder.shell("pkill -KILL -x 'floating-ip|keepalived'")
        assert wait_for_answer(target).client == lab.outside.address

        holder = wait_for_all(lab)
        for node in lab.nodes:
            node.signal_processes(SWARMD, "TERM")
        until(lambda: not any(n.find_processes(SWARMD) for n in lab.nodes), WAIT_S, "swarmd ends")
        # Without agents, the nodes keep sending a share of their connections to the dead one.
        with survive(target, "power cut without swarmd", needed=15):
            holder.machine.cut_power()
            until(lambda: list_holders(lab), WAIT_S, "the address moves")
        lab.reboot(holder)
        for node in lab.nodes:
            start_node(node)
        wait_for_all(lab)

        lab.swarmctl("stack rm floating-ip")
        until(lambda: not list_holders(lab), WAIT_S, "no node has the address")
