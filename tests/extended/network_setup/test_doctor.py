"""Plant faults in a real cluster, and repair them with the commands of `network doctor`."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from swarm.worker.core.network.facts import WIREGUARD
from tests.support.needs import needs
from tests.support.networks.lab import Lab, Node, start_lab
from tests.support.waiting import WAIT_S, until

pytestmark = [needs("root", "ip"), pytest.mark.xdist_group("doctor")]

HEALTHY = "No network faults found.\n"
BREAK_WG = r"""
wg=$(command -v wg); cd $(mktemp -d); cp $wg real
cat >wg <<END
#!/bin/sh
[ \$3 != peer ] || { echo Denied >&2; exit 1; }
exec $PWD/real "\$@"
END
chmod +x wg; mount --bind wg $wg
"""


@pytest.fixture(scope="module")
def patient() -> Iterator[Lab]:
    """Yield three nodes that no other module uses, because the faults leave traces."""
    with start_lab(managers=1, workers=2) as lab:
        lab.swarmctl("network create safe")
        lab.create_service("web", "--mode global --network safe -p 8080:80")
        lab.create_service("alone", "--constraint node.hostname==n1")
        lab.wait_for_tasks("web", 3)
        wait_for_no_faults(lab)
        yield lab


def wait_for_no_faults(lab: Lab) -> None:
    until(lambda: not lab.client.networks.diagnose(), WAIT_S, "the doctor finds no fault")


def find_repair(lab: Lab, node: Node, problem: str) -> str:
    """Check that the doctor fails with one line, about this node, and return its command."""
    output = lab.swarmctl("network doctor; test $? = 1")
    found = re.fullmatch(rf"{node.name}: .*{problem}.*?(?: Run on {node.name}: (.*))?\n", output)
    assert found, output
    return found[1]


def test_blocked_udp_port_is_found_and_opened(patient: Lab):
    node = patient.nodes[1]
    node.shell("iptables -A INPUT -p udp --dport 2377 -j DROP")
    node.shell(find_repair(patient, node, "n1, n3 failed. WireGuard's traffic on UDP port 2377"))
    wait_for_no_faults(patient)


def test_tunnel_that_cant_be_made_is_not_blamed_on_a_firewall(patient: Lab):
    node = patient.nodes[1]
    node.shell(BREAK_WG)
    node.run_in_router(f"ip link delete {WIREGUARD}")
    output = patient.swarmctl("network doctor; test $? = 1")
    node.shell("umount $(command -v wg)")
    assert re.fullmatch(
        r"n2: The router can't .*Denied.\nn2: .* WireGuard isn't set up.*\n", output
    )
    wait_for_no_faults(patient)


def test_forward_policy_of_nftables_is_found_and_opened(patient: Lab):
    node = patient.nodes[2]
    chain = "chain through { type filter hook forward priority 0; policy drop; }"
    node.shell(f"nft 'table inet office {{ {chain}; }}'")
    assert not patient.outside.try_asking(node.address, 8080)
    assert patient.client.networks.diagnose("web")
    assert patient.swarmctl("network doctor alone") == HEALTHY
    node.shell(find_repair(patient, node, '"inet office through" drops forwarded packets'))
    assert patient.outside.ask(node.address, 8080)
    assert not patient.client.networks.diagnose()


def test_forward_policy_of_iptables_needs_no_repair(patient: Lab):
    node = patient.nodes[1]
    node.shell("iptables --policy FORWARD DROP")
    assert not patient.client.networks.diagnose()
    assert patient.outside.ask(node.address, 8080)


def test_deleted_task_interface_is_found_and_replaced(patient: Lab):
    task = patient.wait_for_tasks("web", 3)[0]
    task.run("ip link delete eth0")
    find_repair(patient, task.node, "A task of web has lost its network interface")
    task.kill()
    wait_for_no_faults(patient)


@pytest.mark.parametrize(("limit", "advised"), [(1400, 1388), (1280, 1280)])
def test_small_mtu_on_the_way_is_measured_and_adopted(patient: Lab, limit: int, advised: int):
    node = patient.nodes[2]
    # Like a switch with a smaller MTU, this rule drops large packets without telling the sender.
    node.shell(f"iptables -I INPUT -p udp -m length --length {limit + 1}: -j DROP")
    command = find_repair(patient, node, f"Packets above about {advised} bytes get lost")
    node.shell(command.removesuffix(" && systemctl restart swarmd"))
    node.signal_processes("swarm.worker.main", "TERM")  # The machine has no systemd.
    wait_for_no_faults(patient)
