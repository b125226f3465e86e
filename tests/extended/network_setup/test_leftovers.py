"""A machine's network is as it was before, after crashes and after its node has left."""

from __future__ import annotations

import random
import sys
import time
from pathlib import Path

import pytest

from tests.support.linux.leftovers import check_log, remove_objects
from tests.support.needs import DOCKER, needs
from tests.support.networks.lab import Node, start_lab
from tests.support.networks.settings import FULL_SIZE
from tests.support.waiting import WAIT_S, until

pytestmark = needs(*DOCKER)

KILLS = 50 if FULL_SIZE else 2


def list_task_leftovers(node: Node, runtime: str) -> str:
    found = node.shell("ip -o link | grep ' e-'; ip netns | grep ^task-; true")
    found += node.run_in_router("ip -o link | grep ' t-'; ip route | grep ' t-'; true")
    if runtime == "docker":
        found += node.shell("docker ps --all --quiet; docker network ls -q --filter type=custom")
    return found


def restart_engine(node: Node) -> None:
    old = [*node.find_processes("dockerd\0"), *node.find_processes("containerd.toml")]
    node.signal_processes("dockerd\0")
    # A new dockerd fails if its pid file names a process that still exists, even as a zombie. It
    # would also adopt the old containerd, which exits a moment after its parent.
    until(lambda: not any(map(Path.exists, old)), WAIT_S, "dockerd and containerd have exited")
    node.start_dockerd()


@pytest.mark.timeout(300 + 30 * KILLS)
@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_kills_during_starts_leave_nothing_behind(runtime: str) -> None:
    with start_lab(runtime, managers=1, workers=0) as lab:
        (node,) = lab.nodes
        for name in ("back", "front"):
            lab.swarmctl(f"network create --driver overlay {name}")
        flags = "--network back --network front -p 8080:80 --stop-grace-period 1s"
        lab.create_service("web", f"--replicas 0 {flags}")
        for number in range(KILLS):
            lab.scale_service("web", 0)
            lab.wait_for_tasks("web", 0)
            lab.scale_service("web", 3)
            until(lambda: " t-" in node.run_in_router("ip -o link"), WAIT_S, "a task has a link")
            # Each kill hits another moment of the start.
            time.sleep(random.Random(number).uniform(0, 0.3))
            if runtime == "docker" and number % 2:
                restart_engine(node)
            else:
                node.signal_processes("swarm.worker.main")
            first, *others = lab.wait_for_tasks("web", 3)
            for task in others:
                for address in task.address_by_network.values():
                    assert first.ask(address).task_id == task.id

        remove_objects(lab.client)
        try:
            until(lambda: not list_task_leftovers(node, runtime), WAIT_S)
        finally:
            print(list_task_leftovers(node, runtime))

        lab.create_service("last", "-p 8080:80")
        lab.wait_for_tasks("last", 1)
        node.shell(f"{sys.executable} -m swarm.cli swarm leave --force")
        machine = (
            "ip link; nft list ruleset; iptables-save; ls /run/docker/plugins; docker network ls"
        )
        assert "swarm" not in node.shell(f"{machine}; true")
        assert node.shell("ip netns") == ""
        check_log(node.name, node.read_log())
