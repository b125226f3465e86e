"""Install five machines, join them with tokens, and cut the power of the leader."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.linux.machines import Machine, Machines
from tests.support.paths import ROOT
from tests.support.waiting import until

MANAGERS = ("manager-1", "manager-2", "manager-3")
WORKERS = ("worker-1", "worker-2")
INSTALL = (f"{ROOT}/deploy/install.sh", "--without-systemd", "--venv", sys.prefix)
TAKEOVER_S_MAX = 5.0


@pytest.fixture
def machines() -> Iterator[Machines]:
    made = Machines([*MANAGERS, *WORKERS])
    yield made
    made.close()


def test_five_machines_install_and_one_uninstalls(machines: Machines) -> None:
    first, *others = machines.all.values()
    assert "is now a manager" in first.run(*INSTALL, "--init", "--advertise-addr", "eth0")
    tokens = {
        role: first.run("swarmctl", "swarm", "join-token", "-q", role)
        for role in ("manager", "worker")
    }

    def join(machine: Machine) -> str:
        role = machine.name.partition("-")[0]
        return machine.run(*INSTALL, "--join", "-", first.name, stdin=tokens[role])

    with ThreadPoolExecutor(2) as pool:
        for machine, said in zip(others, pool.map(join, others), strict=True):
            assert f"joined a swarm as a {machine.name.partition('-')[0]}." in said
    for machine in (first, others[-1]):
        again = machine.run(*INSTALL, "--join", "-", first.name)
        assert again.splitlines() == [
            "Everything is up to date.",
            "This node is already part of a swarm (active)",
        ]
    the_group_may_use_the_socket(first)

    service_survives_the_leader(machines)

    gone = others[-1]
    assert "Node left the swarm." in gone.run(f"{ROOT}/deploy/uninstall.sh", "--purge")
    found = "ls -d /usr/local/bin/swarm* /etc/swarm /usr/local/lib/systemd/system/swarmd.service"
    assert gone.run("sh", "-c", f"{found} 2>/dev/null; pgrep -fa '[s]warmd --config' || true") == ""


def service_survives_the_leader(machines: Machines) -> None:
    def list_managers(machine: Machine, status: str) -> list[str]:
        rows = machine.shell("swarmctl node ls --format '{{.Hostname}} {{.ManagerStatus}}' || true")
        return re.findall(rf"^(\S+) {status}$", rows, re.MULTILINE)

    first = machines.all[MANAGERS[0]]
    # A manager can't vote until it has caught up.
    until(lambda: len(list_managers(first, "Reachable")) == 2)
    first.shell("swarmctl service create -q --name web --replicas 3 -p 8080:8000 swarm/demo")
    # On a busy machine, the first manager may have lost its leadership.
    (leader,) = list_managers(first, "Leader")
    survivor = machines.all[max(set(MANAGERS) - {leader})]
    machines.all[leader].cut_power()
    cut_at = time.monotonic()
    until(lambda: set(list_managers(survivor, "Leader")) - {leader})
    assert time.monotonic() - cut_at < TAKEOVER_S_MAX
    until(
        lambda: re.search(rf"{leader} +Down +Active +Unreach", survivor.shell("swarmctl node ls"))
    )
    until(lambda: "3/3" in survivor.shell("swarmctl service ls"))
    assert "service: web" in survivor.shell("curl -fsS --max-time 5 http://127.0.0.1:8080/")


def the_group_may_use_the_socket(machine: Machine) -> None:
    as_nobody = ("env", "HOME=/nonexistent", "setpriv", "--reuid=nobody", "--regid=nogroup")
    member = machine.run(*as_nobody, "--groups=swarm", "swarmctl", "node", "ls", "-q")
    assert len(member.split()) == 5
    other = subprocess.run(
        machine.command(*as_nobody, "--clear-groups", "swarmctl", "node", "ls", "-q"),
        capture_output=True,
        text=True,
        check=False,
    )
    assert other.returncode == 1
    assert "ermission denied" in other.stderr
