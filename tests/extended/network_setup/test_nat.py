"""Nodes in different clouds, which know only their private addresses."""

import pytest

from swarm import api
from swarm.client import SwarmError
from tests.support.linux.machines import Machines
from tests.support.needs import needs
from tests.support.networks.lab import Lab, Node, use_machines, write_image
from tests.support.waiting import WAIT_S, until

pytestmark = needs("root", "nft", "wg", "wireguard-go", "restic")


def put_behind_nat(node: Node, private: str) -> None:
    """Move the machine's address to a gateway. The machine itself can't reach that address."""
    node.shell(f"""set -e
        ip netns add gateway
        ip link set eth0 netns gateway
        ip link add eth0 type veth peer name inside netns gateway
        ip addr add {private}/24 dev eth0
        ip link set eth0 up
        ip route add default via 192.168.1.1
        nsenter --net=/run/netns/gateway sh -ec '
            echo 1 >/proc/sys/net/ipv4/ip_forward
            ip addr add {node.address}/24 dev eth0
            ip addr add 192.168.1.1/24 dev inside
            ip link set eth0 up
            ip link set inside up
            nft "table ip cloud {{
                chain in {{ type nat hook prerouting priority -100; iif eth0 dnat to {private}; }}
                chain out {{ type nat hook postrouting priority 100; oif eth0 masquerade; }}
            }}"'
    """)


def join(node: Node, token: str, advertise: str = "", data_path: str = "") -> None:
    request = api.JoinRequest(
        token=token,
        remote_addresses=["10.77.0.1"],
        advertise_address=advertise,
        data_path_address=data_path,
    )
    with node.open_client() as client:
        client.daemon.join(request)


def test_remedies_of_join_lead_to_working_cluster() -> None:
    with use_machines(Machines(["n1", "n2", "n3", "outside"])) as (*nodes, outside):
        first, second, worker = nodes
        # The first two machines have the same private address.
        for node, number in zip(nodes, (5, 5, 6), strict=True):
            put_behind_nat(node, f"192.168.1.{number}")
            node.start_swarmd("oci")
        with first.open_client() as client:
            tokens = client.daemon.init(api.InitRequest())

        remedy = f"init --force-new-cluster --advertise-addr {first.address}"
        with pytest.raises(SwarmError, match=remedy):
            join(second, tokens.manager_token)
        first.swarmctl(remedy)
        with pytest.raises(SwarmError, match=f"so join with `--advertise-addr {second.address}`"):
            join(second, tokens.manager_token)
        join(second, tokens.manager_token, second.address)

        with pytest.raises(SwarmError, match=f"so join with `--data-path-addr {worker.address}`"):
            join(worker, tokens.worker_token, worker.address, "eth0")
        rules = "type filter hook input priority 0; tcp dport 2382 drop; udp dport 2377 drop;"
        worker.run(f"nft 'table ip wall {{ chain in {{ {rules} }}; }}'")
        with pytest.raises(SwarmError, match="Open TCP port 2382 and UDP port 2377 in"):
            join(worker, tokens.worker_token, worker.address)
        worker.run("nft delete table ip wall")
        join(worker, tokens.worker_token, worker.address)

        lab = Lab("oci", nodes, outside, [first.path("/run/swarm/swarmd.sock")])
        with lab.client:
            check_cluster(lab)


def check_cluster(lab: Lab) -> None:
    lab.wait_for_nodes()
    archive = lab.outside.path("/run/image.tar")
    write_image(archive)
    lab.swarmctl(f"image load <{archive}")
    lab.swarmctl("network create --driver overlay plain")
    lab.create_service("all", "--mode global --network plain")
    lab.create_service("web", "--constraint node.hostname==n3 -p 8080:80 --mount src=data,dst=/d")
    tasks = lab.wait_for_tasks("all", 3)
    lab.wait_for_tasks("web", 1)
    paths = [(lab.outside, node.address, 8080) for node in lab.nodes] + [
        (caller, task.address_by_network["plain"], 80) for caller in tasks for task in tasks
    ]
    until(
        lambda: all(who.try_asking(host, port) for who, host, port in paths),
        WAIT_S,
        "all paths work",
    )
    lab.swarmctl("network doctor")
    password = lab.outside.path("/run/password")
    password.write_text("a password for the backups")
    lab.swarmctl(f"backup target add --password-file {password} spare node:n1")
    lab.swarmctl("service update --label-add swarm.backup=spare web")
    lab.swarmctl("backup create data")
